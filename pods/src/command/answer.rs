// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers a question of this or another node.

use anyhow::Result;
use serde_json::json;

use super::out;
use crate::machine::ask::{DONE, FAILED, Question};
use crate::machine::{self, haproxy, images, journal};
use crate::manifest::names;
use crate::network::address::Interfaces;
use crate::state::records::FORMAT;

fn reply(question: &str) -> Result<Vec<u8>> {
    let answer = match serde_json::from_str(question)? {
        Question::Nothing => json!(()),
        Question::Format => json!(FORMAT),
        Question::FindImage(name) => json!(images::find(&name)?),
        Question::PullImage(name) => json!(images::pull(&name)?),
        Question::ExportImage(id) => json!(images::export(id)?),
        Question::ImagePart(id, offset) => return images::part(id, offset),
        Question::Log {
            container,
            cursor,
            tail,
        } => json!(journal::page(&container, cursor, tail)?),
        Question::Traffic(service) => {
            names::check_id(&service)?;
            json!(haproxy::rows(&service)?)
        }
        Question::TakenAddresses(all) => json!(Interfaces::read()?.taken(&all)?),
    };
    Ok(answer.to_string().into())
}

pub fn answer(question: &str) -> Result<()> {
    machine::be_ordinary();
    let (first, rest) = reply(question).map_or_else(
        |e| (FAILED, format!("{e:#}").into()),
        |answer| (DONE, answer),
    );
    out::bytes(&[&[first], &rest[..]].concat())
}
