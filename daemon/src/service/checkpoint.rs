// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that store programs and start them again. Users may do that with their own.

use std::os::unix::net::UnixStream;

use ssi::proto::id::NodeId;
use unum_api::checkpoint::{
    CheckpointParameters, Image, ImageReply, ImagesReply, ProtectParameters, RemoveImageParameters,
    RestartParameters, SuspendParameters, UnprotectParameters,
};
use unum_api::failure::Failure;
use unum_api::failure::bad;

use super::Caller;
use crate::base::features::{self, Feature};
use crate::checkpoint::bounds_of;
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{
    Bounds, Deed, Head, ImageAnswer, ImageRequest, Purpose,
};

fn request(deed: Deed, pid: u32, copy_files: Option<bool>) -> ImageRequest {
    let mut ask = ImageRequest {
        deed: deed.into(),
        ..ImageRequest::default()
    };
    (ask.about.pid, ask.how.copies_files) = (pid, copy_files == Some(true));
    ask
}

impl Caller {
    fn image(&self, node: u32, mut head: Head) -> Image {
        let kind = match head.purpose() {
            Purpose::Checkpoint => "checkpoint",
            Purpose::Suspended => "suspended",
            Purpose::Parked => "parked",
            Purpose::Protected => "protected",
            Purpose::Files => "files",
        };
        head.notes
            .extend(Some(head.trouble).filter(|text| !text.is_empty()));
        let Head {
            id,
            pid,
            uid,
            comm,
            made_ms,
            bytes,
            written_bytes,
            stopped_us,
            notes,
            ..
        } = head;
        let node = self.lifecycle.cluster().is_ok().then_some(node);
        Image {
            id,
            kind: kind.to_owned(),
            pid,
            uid,
            comm,
            node,
            made_ms,
            bytes,
            written_bytes,
            stopped_us,
            notes,
            expires_ms: Some(head.expires_ms).filter(|ms| *ms != 0),
        }
    }

    fn reply(&self, mut told: ImageAnswer) -> ImageReply {
        ImageReply {
            image: told.heads.pop().map(|head| self.image(head.node, head)),
            status: told.status,
        }
    }

    async fn bounds(&self, caller: Option<u32>) -> Result<Option<Bounds>, Failure> {
        let uid = self.user.uid;
        blocking(move || {
            (uid != 0)
                .then(|| bounds_of(caller.unwrap_or(0), uid))
                .transpose()
        })
        .await?
    }

    async fn ask_host(&self, ask: ImageRequest) -> Result<ImageReply, Failure> {
        let images = self.lifecycle.images().await?;
        let host = images.host_of(ask.about.pid).await?;
        Ok(self.reply(images.ask(host, self.user, ask).await?))
    }

    async fn ask_here(&self, ask: ImageRequest, stream: UnixStream) -> Result<ImageReply, Failure> {
        let images = self.lifecycle.images().await?;
        Ok(self.reply(
            images
                .serve(images.here.own, self.user, ask, Some(stream))
                .await?,
        ))
    }

    fn node_named(&self, name: Option<&str>) -> Result<Option<NodeId>, Failure> {
        name.map(|name| self.lifecycle.cluster()?.node.find(name))
            .transpose()
    }

    pub(crate) async fn suspend(&self, p: SuspendParameters) -> Result<ImageReply, Failure> {
        self.ask_host(ImageRequest {
            is_dry: p.dry_run == Some(true),
            ..request(Deed::Suspend, p.pid, None)
        })
        .await
    }

    pub(crate) async fn checkpoint(
        &self,
        p: CheckpointParameters,
        caller: Option<u32>,
    ) -> Result<ImageReply, Failure> {
        let ask = request(Deed::Checkpoint, p.pid, p.copy_files);
        let Some(fd) = p.fd else {
            return self.ask_host(ask).await;
        };
        features::require(Feature::ImageFiles)?;
        self.bounds(caller).await?;
        self.ask_here(ask, self.stream(caller, fd)?).await
    }

    pub(crate) async fn protect(&self, p: ProtectParameters) -> Result<ImageReply, Failure> {
        let mut ask = request(Deed::Protect, p.pid, p.copy_files);
        (ask.is_dry, ask.how.every_s) = (p.later == Some(true), p.every_s.unwrap_or(0));
        ask.about.to = self
            .node_named(p.to.as_deref())?
            .map_or(0, |node| node.get().into());
        self.ask_host(ask).await
    }

    pub(crate) async fn unprotect(&self, p: UnprotectParameters) -> Result<(), Failure> {
        let (images, after_move) = (self.lifecycle.images().await?, p.after_move == Some(true));
        if after_move {
            // If the move has lost it, the protection is needed now.
            images.host_of(p.pid).await?;
        }
        self.done(
            "Unprotect",
            &p.pid.to_string(),
            images.unprotect(self.user, p.pid, after_move).await,
        )
    }

    pub(crate) async fn restart(
        &self,
        p: RestartParameters,
        caller: Option<u32>,
    ) -> Result<ImageReply, Failure> {
        let (images, on) = (
            self.lifecycle.images().await?,
            self.node_named(p.on.as_deref())?,
        );
        let mut ask = ImageRequest {
            files: p.accept.unwrap_or_default(),
            all_files: p.all_files == Some(true),
            force: p.force == Some(true),
            ..request(Deed::Restart, 0, None)
        };
        (ask.about.uid, ask.about.is_admin) = (self.user.uid, self.user.is_admin);
        (ask.bounds, ask.about.wait) = (self.bounds(caller).await?, p.wait == Some(true));
        if let Some(fd) = p.fd {
            // The file may be the last copy of a program, so root can always restart it.
            if self.user.uid != 0 {
                features::require(Feature::ImageFiles)?;
            }
            if on.is_some_and(|on| on != images.here.own) {
                return Err(bad(
                    "a file is restarted on the node on which the command runs",
                ));
            }
            return self.ask_here(ask, self.stream(caller, fd)?).await;
        }
        let is_once = |head: &Head| head.is_once() || head.purpose() == Purpose::Files;
        let found = images
            .find(self.user, &p.image.unwrap_or_default())
            .await?
            .into_iter()
            .filter(|(_, head)| p.once != Some(true) || is_once(head))
            // The newest, but one that was asked for goes before one that is merely left over.
            .max_by_key(|(_, head)| head.expires_ms == 0);
        let (holder, head) = found.ok_or_else(|| {
            Failure::declined(
                "no-image",
                "nothing of it waits for a resume, so it may run already: see `ssictl ps`. Only `ssictl restart` goes back to its checkpoint",
            )
        })?;
        if is_once(&head) && on.is_some_and(|on| on != holder) {
            return Err(bad(format!(
                "it resumes on {holder}, from where `ssictl migrate` can move it"
            )));
        }
        let on = if is_once(&head) {
            holder
        } else {
            on.unwrap_or(images.here.own)
        };
        (ask.id, ask.about.pid, ask.about.to) = (head.id, head.pid, holder.get().into());
        Ok(self.reply(images.ask(on, self.user, ask).await?))
    }

    pub(crate) async fn images(&self) -> Result<ImagesReply, Failure> {
        let images = self.lifecycle.images().await?;
        let ((all, missing), mut empty) = (
            images.list(self.user).await,
            images.protected_heads(self.user).await,
        );
        empty.retain(|one| all.iter().all(|(_, head)| head.id != one.id));
        let all = all
            .into_iter()
            .map(|(node, head)| (node.get().into(), head))
            .chain(empty.into_iter().map(|head| (head.node, head)));
        Ok(ImagesReply {
            images: all.map(|(node, head)| self.image(node, head)).collect(),
            missing: missing.into_iter().map(|node| node.get().into()).collect(),
        })
    }

    pub(crate) async fn remove_image(&self, p: RemoveImageParameters) -> Result<(), Failure> {
        let images = self.lifecycle.images().await?;
        let found = images.find(self.user, &p.image).await?;
        let lasting = Vec::from_iter(found.iter().filter(|one| one.1.expires_ms == 0));
        if lasting.windows(2).any(|two| two[0].1.id != two[1].1.id) {
            return Err(bad("several images have this PID: name one by its ID"));
        }
        for (node, head) in found {
            if head.purpose() == Purpose::Protected {
                return Err(Failure::declined(
                    "protected",
                    format!("`ssictl unprotect {}` removes this image", head.pid),
                ));
            }
            images
                .ask(
                    node,
                    self.user,
                    ImageRequest {
                        id: head.id,
                        ..request(Deed::Remove, head.pid, None)
                    },
                )
                .await?;
        }
        Ok(())
    }
}
