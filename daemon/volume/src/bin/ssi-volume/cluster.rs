// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads and writes values of the cluster.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use unum_api::INTERFACE;
use unum_api::value::{
    DeleteValueParameters, GetValueParameters, RevisionReply, SetValueParameters, Value,
};
use unum_api::varlink::{Client, Error};
use unum_volume::{RECORDS, REPORTS, Record, Report, View};

const ANSWER_IN: Duration = Duration::from_secs(5);

fn call<T: DeserializeOwned>(view: &View, method: &str, parameters: &impl Serialize) -> Result<T> {
    let ask = || {
        Client::connect(&view.socket, Some(ANSWER_IN))?
            .ask(&format!("{INTERFACE}.{method}"), parameters)
    };
    ask().context("ssid does not run, or has no quorum")
}

/// Sets or deletes one of Unum's own records. `parameters` gets their field `internal`, which the `ssid` of 0.3.0 refuses.
fn change<P: Serialize>(
    view: &View,
    method: &str,
    parameters: impl Fn(Option<bool>) -> P,
) -> Result<()> {
    let attempt = |internal| call::<RevisionReply>(view, method, &parameters(internal)).map(drop);
    attempt(Some(true)).or_else(|e| match e.downcast_ref() {
        Some(Error::Reply { name, .. }) if name.ends_with(".InvalidParameter") => attempt(None),
        _ => Err(e),
    })
}

fn set(view: &View, name: &str, expected: Option<u64>, value: &impl Serialize) -> Result<()> {
    let value = serde_json::to_vec(value)?;
    change(view, "SetValue", |internal| SetValueParameters {
        name: name.to_owned(),
        value: value.clone(),
        expected,
        internal,
    })
}

/// With the record that a majority confirms.
pub fn confirmed(view: &View) -> Result<View> {
    let found: Value = call(
        view,
        "GetValue",
        &GetValueParameters {
            name: format!("{RECORDS}{}", view.record.name),
        },
    )?;
    let record = Record::parse(&found.value)
        .filter(|now| now.id == view.record.id)
        .context("the volume was removed")?;
    ensure!(
        record.generation >= view.record.generation,
        "the cluster has an older record: see `ssictl volume adopt`"
    );
    Ok(View {
        record,
        revision: found.revision,
        ..view.clone()
    })
}

/// Replaces the record, unless it has changed since this view.
pub fn write(view: &View, record: &Record) -> Result<()> {
    set(
        view,
        &format!("{RECORDS}{}", record.name),
        Some(view.revision),
        record,
    )
}

/// The same, without a wait.
pub fn propose(view: &View, record: Record) {
    let view = view.clone();
    thread::spawn(move || write(&view, &record));
}

fn report_name(view: &View) -> String {
    format!("{REPORTS}{}/{}", view.record.name, view.own)
}

/// The last report may have arrived after its volume was removed.
pub fn withdraw_report(view: &View) {
    drop(change(view, "DeleteValue", |internal| {
        DeleteValueParameters {
            name: report_name(view),
            expected: None,
            internal,
        }
    }));
}

/// Starts a thread that writes the newest report, as soon as it can. It does so again for each revision of the record, because the
/// restore of a backup takes reports away.
pub fn reporter() -> (Sender<(View, Report)>, JoinHandle<()>) {
    let (sender, reports) = channel::<(View, Report)>();
    let (mut written, mut due) = (None, None);
    let work = move || loop {
        match reports.recv_timeout(Duration::from_secs(2)) {
            Err(RecvTimeoutError::Disconnected) => return,
            first => due = reports.try_iter().last().or(first.ok()).or(due.take()),
        }
        if let Some((view, report)) = &due
            && view.revision != 0
            && written != Some((view.revision, report.clone()))
        {
            written = set(view, &report_name(view), None, report)
                .ok()
                .map(|()| (view.revision, report.clone()));
        }
    };
    (sender, thread::spawn(work))
}
