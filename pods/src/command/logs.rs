// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl logs`.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use unum_pod_commands::{Logs, Which};

use super::out;
use super::select::{DEPLOYMENT, Item, SERVICE, Selection, Type};
use crate::machine::ask::Question;
use crate::machine::journal::Page;
use crate::pod::Place;
use crate::state::daemon::{Daemon, Exit};
use crate::state::{Replica, World};

struct Reader {
    pod: String,
    node: u32,
    container: String,
    cursor: Option<String>,
    tail: Option<u64>,
}

impl Reader {
    fn of(world: &World, item: &Item, asked: &Logs) -> Result<Self> {
        let is_meant = |one: &Replica| match item.of {
            Type::Pod => one.name == item.name,
            DEPLOYMENT => one.deployment == item.id,
            SERVICE => one.is_in(&world.services[&item.id]),
            _ => false,
        };
        let best = world
            .replicas()
            .filter(is_meant)
            .min_by_key(|one| (!one.is_ready(), one.pod.is_leaving, one.pod.node.is_none()));
        let replica = best.ok_or_else(|| {
            Exit::NotFound.saying(format!("{}/{} has no pods", item.of.word(), item.name))
        })?;
        let Some((node, template)) = replica.pod.node.zip(replica.template()) else {
            bail!(
                "pod/{} does not run: {}",
                replica.name,
                world.why(&replica).unwrap_or_default()
            );
        };
        let names = Vec::from_iter(template.all_containers().map(|one| &one.1.name));
        let name = names
            .iter()
            .find(|name| asked.container.iter().all(|asked| asked == **name));
        let name = name.ok_or_else(|| {
            Exit::NotFound.saying(format!(
                "pod/{} has only the containers {}",
                replica.name,
                out::list(&names)
            ))
        })?;
        if asked.container.is_none() && names.len() > 1 {
            out::note(&format!(
                "Defaulted container \"{name}\" out of: {}",
                out::list(&names)
            ));
        }
        let tail = asked.tail.and_then(|lines| lines.try_into().ok());
        Ok(Self {
            container: Place(&replica.name).container(name),
            pod: replica.name,
            node,
            cursor: None,
            tail,
        })
    }

    fn print_news(&mut self, daemon: &Daemon) -> Result<()> {
        loop {
            let page: Page = Question::Log {
                container: self.container.clone(),
                cursor: self.cursor.take(),
                tail: self.tail.take(),
            }
            .ask(daemon, self.node)?;
            self.cursor = page.cursor;
            out::bytes(&page.text.0)?;
            if !page.has_more {
                return Ok(());
            }
        }
    }
}

pub fn logs(daemon: &Daemon, mut asked: Logs) -> Result<()> {
    asked.container = asked.container.or(asked.second.take());
    let word = asked.pod.as_ref().map_or("pods".into(), |name| {
        if name.contains('/') {
            name.clone()
        } else {
            format!("pod/{name}")
        }
    });
    let world = daemon.read()?;
    let selection = Selection::parse(&Which {
        words: vec![word],
        selector: asked.selector.clone(),
        namespace: asked.namespace.clone(),
        ..Which::default()
    })?;
    let (mut items, missing) = selection.find(&world);
    missing?;
    items.retain(|item| {
        asked.selector.is_none()
            || world
                .pod_named(&item.name)
                .is_some_and(|one| one.pod.node.is_some())
    });
    if items.is_empty() {
        out::note(&selection.nothing());
    }
    let mut readers = items
        .iter()
        .map(|item| Reader::of(&world, item, &asked))
        .collect::<Result<Vec<_>>>()?;
    readers
        .iter_mut()
        .try_for_each(|reader| reader.print_news(daemon))?;
    while asked.follow && !readers.is_empty() {
        sleep(Duration::from_secs(1));
        let world = daemon.glance()?;
        readers
            .iter_mut()
            .try_for_each(|reader| reader.print_news(daemon))?;
        readers.retain(|reader| world.pod_named(&reader.pod).is_some());
    }
    Ok(())
}
