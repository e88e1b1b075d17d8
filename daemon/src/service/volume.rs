// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for volumes. Every user may list them.

use std::time::Duration;

use tokio::time::timeout;
use unum_api::failure::Failure;
use unum_api::volume::{
    AddVolumeParameters, CheckVolumeParameters, CreateVolumeParameters, MoveVolumeParameters,
    RemoveVolumeParameters, RepairVolumeParameters, ResizeVolumeParameters, StopVolumeParameters,
    Volume, VolumeParameters, VolumeQuotasParameters, VolumeQuotasReply, VolumeReply, VolumesReply,
};

use super::{Caller, Client};
use crate::volumes::{Audience, Named, status};

type Reply = Result<VolumeReply, Failure>;

const TELL_EVERY: Duration = Duration::from_millis(500);

/// Passes on what `work` tells its audience. A client that listens cancels the work by going away.
async fn attended<T>(
    client: &mut impl Client<VolumeReply>,
    audience: &Audience,
    work: impl Future<Output = T>,
) -> T {
    let mut work = Box::pin(work);
    loop {
        let result = timeout(TELL_EVERY, &mut work).await;
        if client.wants_more() && client.is_closed() {
            audience.leave();
        } else if client.wants_more()
            && client.keeps_up()
            && let Some(news) = audience.news()
        {
            drop(client.send(news).await);
        }
        if let Ok(result) = result {
            return result;
        }
    }
}

impl Caller {
    async fn change_volume(
        &self,
        action: &'static str,
        name: &str,
        work: impl Future<Output = Result<Volume, Failure>>,
    ) -> Reply {
        let volume = self.govern(action, name, Box::pin(work)).await?;
        Ok(VolumeReply {
            volume,
            transfer: None,
        })
    }

    /// Changes the volume `name` by work that takes long, and tells the client how far that is.
    async fn change_attended(
        &self,
        (action, subject): (&'static str, &str),
        name: &str,
        client: &mut impl Client<VolumeReply>,
        work: impl AsyncFnOnce(Named<'_>) -> Result<Volume, Failure>,
    ) -> Reply {
        let (node, audience) = (&self.lifecycle.cluster()?.node, Audience::default());
        let work = work(Named::new(node, name).before(&audience));
        self.change_volume(action, subject, attended(client, &audience, work))
            .await
    }

    pub(crate) async fn create_volume(
        &self,
        p: CreateVolumeParameters,
        client: &mut impl Client<VolumeReply>,
    ) -> Reply {
        let incoming = &self.lifecycle.cluster()?.placement.incoming;
        let audit = ("CreateVolume", &*subject(&p.name, p.dry_run));
        let work = async |v: Named<'_>| v.create(&p, incoming).await;
        self.change_attended(audit, &p.name, client, work).await
    }

    pub(crate) async fn add_volume(
        &self,
        p: AddVolumeParameters,
        client: &mut impl Client<VolumeReply>,
    ) -> Reply {
        let audit = ("AddVolume", &*subject(&p.name, p.dry_run));
        let work = async |v: Named<'_>| v.add(&p).await;
        self.change_attended(audit, &p.name, client, work).await
    }

    pub(crate) async fn move_volume(&self, p: MoveVolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).move_to(&p);
        self.change_volume("MoveVolume", &subject(&p.name, p.dry_run), work)
            .await
    }

    pub(crate) async fn repair_volume(&self, p: RepairVolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).repair(&p);
        self.change_volume("RepairVolume", &p.name, work).await
    }

    pub(crate) async fn remove_volume(
        &self,
        p: RemoveVolumeParameters,
        client: &mut impl Client<VolumeReply>,
    ) -> Reply {
        let action = if p.delete_data == Some(true) {
            "DeleteVolume"
        } else {
            "RemoveVolume"
        };
        let work = async |v: Named<'_>| v.remove(&p).await;
        self.change_attended((action, &p.name), &p.name, client, work)
            .await
    }

    pub(crate) async fn resize_volume(&self, p: ResizeVolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).resize(p.bytes);
        self.change_volume("ResizeVolume", &p.name, work).await
    }

    pub(crate) async fn stop_volume(&self, p: StopVolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).stop(p.dry_run == Some(true));
        self.change_volume("StopVolume", &subject(&p.name, p.dry_run), work)
            .await
    }

    pub(crate) async fn start_volume(&self, p: VolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).start();
        self.change_volume("StartVolume", &p.name, work).await
    }

    pub(crate) async fn fsck_volume(
        &self,
        p: CheckVolumeParameters,
        client: &mut impl Client<VolumeReply>,
    ) -> Reply {
        let work = async |v: Named<'_>| v.fsck(p.repair == Some(true)).await;
        self.change_attended(("FsckVolume", &p.name), &p.name, client, work)
            .await
    }

    pub(crate) async fn verify_volume(
        &self,
        p: CheckVolumeParameters,
        client: &mut impl Client<VolumeReply>,
    ) -> Reply {
        let work = async |v: Named<'_>| v.verify(p.repair == Some(true)).await;
        self.change_attended(("VerifyVolume", &p.name), &p.name, client, work)
            .await
    }

    pub(crate) async fn adopt_volume(&self, p: VolumeParameters) -> Reply {
        let node = &self.lifecycle.cluster()?.node;
        let work = Named::new(node, &p.name).adopt();
        self.change_volume("AdoptVolume", &p.name, work).await
    }

    pub(crate) async fn volume_quotas(
        &self,
        p: VolumeQuotasParameters,
    ) -> Result<VolumeQuotasReply, Failure> {
        let node = &self.lifecycle.cluster()?.node;
        let work = Box::pin(Named::new(node, &p.name).quotas(&p));
        let quotas = self.govern("VolumeQuotas", &p.name, work).await?;
        Ok(VolumeQuotasReply { quotas })
    }

    pub(crate) async fn volumes(&self) -> Result<VolumesReply, Failure> {
        Ok(VolumesReply {
            volumes: status::all(&*self.read_state().await?),
        })
    }
}

/// What the audit log names.
fn subject(name: &str, dry_run: Option<bool>) -> String {
    match dry_run {
        Some(true) => format!("{name} (dry run)"),
        _ => name.to_owned(),
    }
}
