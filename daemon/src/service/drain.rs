// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that move the programs of users away from a node, and back to it.

use std::sync::Arc;
use std::time::Duration;

use unum_api::TiesParameters;
use unum_api::admin::{
    BringBackParameters, DetachParameters, DrainParameters, DrainReply, Verdict, WhyRebootReply,
};
use unum_api::failure::Failure;

use super::{Caller, Client, Last};
use crate::drain::parking::park_all;
use crate::drain::{Plan, forecast};
use crate::placement::About;
use crate::placement::reports::{Reports, for_client};

impl Caller {
    /// Also returns the name of the node.
    async fn begin_drain(
        &self,
        name: Option<&str>,
        plan: Plan,
    ) -> Result<(String, Reports), Failure> {
        self.administrator()?;
        let cluster = match self.lifecycle.cluster() {
            Err(_) if plan.park && name.is_none() => {
                return Ok((
                    String::new(),
                    park_all(self.lifecycle.images().await?, plan),
                ));
            }
            cluster => cluster?,
        };
        let node = name.map_or(Ok(cluster.node.own()), |name| cluster.node.find(name))?;
        Ok((
            node.to_string(),
            cluster.drainer.drain(self.user, node, plan),
        ))
    }

    /// With `may_park`, the machine shuts down. It parks the programs that it still runs then.
    async fn begin_detach(&self, may_park: bool) -> Result<Reports, Failure> {
        self.administrator()?;
        if may_park {
            self.lifecycle.images().await?.shut_down().await;
        }
        let cluster = self.lifecycle.cluster();
        let is_alone = cluster
            .as_ref()
            .map_or(true, |cluster| cluster.node.peers().is_empty());
        // Unmovable processes would end with the machine anyway, and take their whole programs along.
        let park =
            (may_park && self.lifecycle.config().checkpoints.park_at_shutdown).then(|| Plan {
                end_unmovable: true,
                until_boot: true,
                ..Plan::default()
            });
        Ok(match park {
            Some(plan) if is_alone => park_all(self.lifecycle.images().await?, plan),
            park => cluster?.drainer.detach_for_shutdown(park),
        })
    }

    pub(crate) async fn drain<C: Client<DrainReply>>(
        &self,
        p: DrainParameters,
        client: &mut C,
    ) -> Last<DrainReply, C> {
        let asker = p.asker.filter(|_| p.dry_run == Some(true));
        let plan = Plan {
            dry_run: p.dry_run.unwrap_or(false),
            strict: p.strict.unwrap_or(false),
            spare: asker.or(p.spare).unwrap_or(0),
            spare_asks: asker.is_some(),
            until_boot: p.until_boot.unwrap_or(false),
            within: p.seconds.map(|s| Duration::from_secs(s.into())),
            services: p.services.unwrap_or_default(),
            rolling: false,
            extend: p.extend.unwrap_or(false),
            end_unmovable: p.end_unmovable.unwrap_or(false),
            park: p.park.unwrap_or(false),
        };
        let is_real = !plan.dry_run;
        let (node, reports) = match self.begin_drain(p.node.as_deref(), plan).await {
            Ok(begun) => begun,
            Err(f) => return Ok(self.done("Drain", &p.node.unwrap_or_default(), Err(f))),
        };
        let subject = format!("{node}{}", if is_real { "" } else { " dry run" });
        let done = pass_on(reports, p.progress, client)
            .await
            .map(|verdict| DrainReply {
                verdict: is_real.then_some(verdict),
                ..DrainReply::default()
            });
        Ok(self.done("Drain", &subject, done))
    }

    pub(crate) async fn why_reboot(
        &self,
        p: TiesParameters,
        asker: Option<u32>,
    ) -> Result<WhyRebootReply, Failure> {
        let about = About::new(p.pid, self.user, false);
        let cluster = self.lifecycle.cluster().ok();
        let cluster = cluster.filter(|cluster| !cluster.node.peers().is_empty());
        let reports = match &cluster {
            Some(cluster) => Arc::clone(&cluster.drainer).forecast(about, asker).await?,
            None => forecast::of_park(self.lifecycle.images().await?, about, asker).await?,
        };
        let (mut programs, mut warnings) = (Vec::new(), Vec::new());
        for report in reports {
            programs.extend(report.program.map(for_client));
            warnings.extend(Some(report.warning).filter(|text| !text.is_empty()));
        }
        let is_saved = cluster.is_some() || self.lifecycle.config().checkpoints.park_at_shutdown;
        if !is_saved {
            warnings.push(
                "a shutdown parks nothing here, so it takes `ssictl drain --park` first".to_owned(),
            );
        }
        if programs.is_empty() {
            return Err(Failure::NoProcess(p.pid));
        }
        Ok(WhyRebootReply {
            pid: p.pid,
            survives: is_saved && programs.iter().all(|program| program.to.is_some()),
            programs,
            warnings,
        })
    }

    pub(crate) async fn detach<C: Client<DrainReply>>(
        &self,
        p: DetachParameters,
        client: &mut C,
    ) -> Last<DrainReply, C> {
        let done = match self.begin_detach(p.park == Some(true)).await {
            Ok(reports) => pass_on(reports, p.progress, client).await,
            Err(f) => Err(f),
        };
        Ok(self.done("Detach", "", done.map(|_| DrainReply::default())))
    }

    pub(crate) async fn bring_back<C: Client<DrainReply>>(
        &self,
        p: BringBackParameters,
        client: &mut C,
    ) -> Last<DrainReply, C> {
        let found = self.administrator().and_then(|()| {
            let cluster = self.lifecycle.cluster()?;
            Ok((cluster.node.find(&p.node)?, cluster))
        });
        let done = match found {
            Ok((node, cluster)) => {
                let reports = cluster.drainer.bring_back(self.user, node);
                pass_on(reports, p.progress, client).await
            }
            Err(f) => Err(f),
        };
        Ok(self.done("BringBack", &p.node, done.map(|_| DrainReply::default())))
    }
}

/// Sends each program to the caller as soon as it is reported. Returns the verdict, also if the caller has gone: the work
/// goes on then, and the audit log needs its outcome.
async fn pass_on<C: Client<DrainReply>>(
    mut reports: Reports,
    wants_transfers: Option<bool>,
    client: &mut C,
) -> Result<Verdict, Failure> {
    let mut listens = client.wants_more();
    let (mut verdict, mut done) = (Verdict::Safe, Ok(()));
    while let Some(report) = reports.recv().await {
        match report {
            Ok(p)
                if p.transfer.is_some()
                    && !(wants_transfers == Some(true) && client.keeps_up()) => {}
            Ok(progress) => {
                let reply = DrainReply {
                    program: progress.program.map(for_client),
                    loss: (!progress.loss.is_empty()).then_some(progress.loss),
                    warning: (!progress.warning.is_empty()).then_some(progress.warning),
                    note: (!progress.note.is_empty()).then_some(progress.note),
                    uid: progress.uid,
                    ends: progress.ends,
                    verdict: None,
                    transfer: progress.transfer.map(Into::into),
                };
                verdict.note(&reply);
                listens = listens && client.send(reply).await.is_ok();
            }
            Err(f) => done = Err(f),
        }
    }
    done.map(|()| verdict)
}
