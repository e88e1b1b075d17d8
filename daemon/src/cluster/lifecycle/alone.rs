// SPDX-License-Identifier: MIT OR Apache-2.0

//! A machine that is in no cluster still stores programs and resumes them.

use std::sync::Arc;

use ssi::proto::id::NodeId;
use tokio::task::JoinSet;
use unum_api::failure::Failure;

use super::{Lifecycle, failed};
use crate::checkpoint::{Images, Machine, reserve_at_start};
use crate::migration::file_hashes::FileHashes;
use crate::migration::source::OutgoingMigrations;
use crate::migration::target::IncomingMigrations;
use crate::module::{self, Event, Kmod};
use crate::process::huge_pages;

/// Its tasks end when this is dropped.
#[derive(Debug)]
pub(super) struct Alone {
    images: Arc<Images>,
    _tasks: JoinSet<()>,
}

impl Lifecycle {
    /// The images of this machine.
    pub(crate) async fn images(&self) -> Result<Arc<Images>, Failure> {
        let of_node = || self.cluster().map(|cluster| Arc::clone(&cluster.images));
        if of_node().is_ok() || !self.config.owns_machine {
            return of_node();
        }
        let (_unchanged, mut alone) = (self.changing.lock().await, self.alone.lock().await);
        if self.is_node() {
            return of_node();
        }
        let started = match alone.take() {
            Some(started) => started,
            None => self.start_alone().await.map_err(|e| failed(&e))?,
        };
        Ok(Arc::clone(&alone.insert(started).images))
    }

    async fn start_alone(&self) -> Result<Alone, module::Error> {
        reserve_at_start(&self.config, NodeId::ALONE).await;
        let (module, hashes) = (Kmod::for_images().await?, Arc::<FileHashes>::default());
        let (own, (_, mut events)) = (module.be_alone().await?, Kmod::subscribe()?);
        let here = Machine {
            own,
            audit: Arc::clone(&self.environment.audit),
            outgoing: Arc::new(OutgoingMigrations::new(module.clone(), Arc::clone(&hashes))),
            incoming: IncomingMigrations::new(
                own,
                module.clone(),
                hashes,
                Arc::clone(&self.environment.stubs),
            ),
            module,
            node: None,
        };
        let (images, mut tasks) = (Images::new(here, &self.config), JoinSet::new());
        tasks.spawn(Arc::clone(&images).tend());
        tasks.spawn(async move {
            while let Some(event) = events.recv().await {
                if let Event::Collapse { pid, starts } = event {
                    tokio::task::spawn_blocking(move || huge_pages::collapse(pid, &starts));
                }
            }
        });
        Ok(Alone {
            images,
            _tasks: tasks,
        })
    }
}
