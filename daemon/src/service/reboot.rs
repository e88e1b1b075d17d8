// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that reboot all nodes. Every user may ask how far that is, and what a reboot has done to his programs.

use unum_api::failure::Failure;
use unum_api::reboot::{LastBootParameters, LastBootReply, RebootParameters, RebootReply};

use super::Caller;
use crate::base::next_kernel;
use crate::this_node::blocking;

impl Caller {
    pub(crate) async fn reboot(&self, p: RebootParameters) -> Result<RebootReply, Failure> {
        let words = [
            (p.dry_run == Some(true)).then(|| "dry run".to_owned()),
            (p.if_needed == Some(true)).then(|| "if needed".to_owned()),
            p.accept.as_ref().map(|harm| format!("accept {harm}")),
            p.window.as_ref().map(|window| format!("window {window}")),
        ];
        let subject = Vec::from_iter(words.into_iter().flatten()).join(", ");
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let problems = cluster.health().await?.problems;
            cluster.rebooter.request(self.user.uid, &p, &problems).await
        };
        let reboot = self.govern("Reboot", &subject, work).await?;
        Ok(RebootReply { reboot })
    }

    pub(crate) async fn cancel_reboot(&self) -> Result<RebootReply, Failure> {
        let work = async {
            self.lifecycle
                .cluster()?
                .rebooter
                .cancel(self.user.uid)
                .await
        };
        let reboot = self.govern("CancelReboot", "", work).await?;
        Ok(RebootReply { reboot })
    }

    pub(crate) async fn last_boot(&self, p: LastBootParameters) -> Result<LastBootReply, Failure> {
        let (images, user) = (self.lifecycle.images().await?, self.user);
        let only_news = p.news == Some(true);
        let checks = !only_news && self.lifecycle.config().owns_machine;
        let missing = if checks {
            images.missing_store().await
        } else {
            None
        };
        blocking(move || LastBootReply {
            problems: checks.then(|| {
                missing
                    .into_iter()
                    .chain(images.proof_problem())
                    .chain(next_kernel::failed_builds())
                    .chain(images.shutdown_problems())
                    .collect()
            }),
            kernel: (!only_news).then(next_kernel::facts),
            ..images.last_boot(user, only_news)
        })
        .await
    }

    pub(crate) async fn reboot_status(&self) -> Result<RebootReply, Failure> {
        let reboot = self.lifecycle.cluster()?.rebooter.status().await?;
        Ok(RebootReply { reboot })
    }
}
