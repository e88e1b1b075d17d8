// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for volumes. Every user may list them.

use unum_api::failure::Failure;
use unum_api::volume::{
    AddVolumeParameters, CreateVolumeParameters, MoveVolumeParameters, RemoveVolumeParameters,
    RepairVolumeParameters, Volume, VolumeReply, VolumesReply,
};

use super::Caller;
use crate::volumes::{Named, status};

type Reply = Result<VolumeReply, Failure>;

impl Caller {
    async fn change_volume(
        &self,
        action: &'static str,
        name: &str,
        work: impl Future<Output = Result<Volume, Failure>>,
    ) -> Reply {
        self.govern(action, name, Box::pin(work))
            .await
            .map(|volume| VolumeReply { volume })
    }

    pub(crate) async fn create_volume(&self, p: CreateVolumeParameters) -> Reply {
        let (cluster, name) = (self.lifecycle.cluster()?, &p.name);
        self.change_volume(
            "CreateVolume",
            name,
            Named {
                node: &cluster.node,
                name,
            }
            .create(&p, &cluster.placement.incoming),
        )
        .await
    }

    pub(crate) async fn add_volume(&self, p: AddVolumeParameters) -> Reply {
        let (node, name) = (&self.lifecycle.cluster()?.node, &p.name);
        self.change_volume("AddVolume", name, Named { node, name }.add(&p))
            .await
    }

    pub(crate) async fn move_volume(&self, p: MoveVolumeParameters) -> Reply {
        let (node, name) = (&self.lifecycle.cluster()?.node, &p.name);
        self.change_volume(
            "MoveVolume",
            name,
            Named { node, name }.move_to(p.to.as_deref()),
        )
        .await
    }

    pub(crate) async fn repair_volume(&self, p: RepairVolumeParameters) -> Reply {
        let (node, name) = (&self.lifecycle.cluster()?.node, &p.name);
        self.change_volume("RepairVolume", name, Named { node, name }.repair(&p))
            .await
    }

    pub(crate) async fn remove_volume(&self, p: RemoveVolumeParameters) -> Reply {
        let (node, name) = (&self.lifecycle.cluster()?.node, &p.name);
        let action = if p.delete_data == Some(true) {
            "DeleteVolume"
        } else {
            "RemoveVolume"
        };
        self.change_volume(action, name, Named { node, name }.remove(&p))
            .await
    }

    pub(crate) async fn volumes(&self) -> Result<VolumesReply, Failure> {
        Ok(VolumesReply {
            volumes: status::all(&*self.read_state().await?),
        })
    }
}
