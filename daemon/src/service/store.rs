// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for files that never change.

use std::sync::Arc;

use unum_api::failure::Failure;
use unum_api::store::{
    FileReply, FilesReply, GetFileParameters, PutFileParameters, RemoveFileParameters,
};

use super::Caller;
use crate::base::features::{self, Feature};
use crate::store::entries::{self, Reader};

impl Caller {
    /// The first of `groups` is the caller's primary one.
    pub(crate) async fn put_file(
        &self,
        p: PutFileParameters,
        caller: Option<u32>,
        groups: Vec<u32>,
    ) -> Result<FileReply, Failure> {
        features::require(Feature::Store)?;
        let (store, stream) = (
            Arc::clone(&self.lifecycle.cluster()?.store),
            self.stream(caller, p.fd)?,
        );
        let result = store
            .put(
                &Reader {
                    user: self.user,
                    groups,
                },
                p,
                stream,
            )
            .await;
        let name = result
            .as_ref()
            .map(|file| file.name.clone())
            .unwrap_or_default();
        self.done("PutFile", &name, result.map(|file| FileReply { file }))
    }

    pub(crate) async fn get_file(
        &self,
        p: GetFileParameters,
        caller: Option<u32>,
        groups: Vec<u32>,
    ) -> Result<(), Failure> {
        let stream = self.stream(caller, p.fd)?;
        self.lifecycle
            .cluster()?
            .store
            .get(
                &Reader {
                    user: self.user,
                    groups,
                },
                &p.name,
                stream,
            )
            .await
    }

    pub(crate) async fn files(&self, groups: Vec<u32>) -> Result<FilesReply, Failure> {
        let (reader, state) = (
            Reader {
                user: self.user,
                groups,
            },
            self.read_state().await?,
        );
        let files = entries::all(&state, None)
            .filter(|entry| reader.may_read(entry))
            .map(|entry| entry.shown())
            .collect();
        Ok(FilesReply { files })
    }

    pub(crate) async fn remove_file(&self, p: RemoveFileParameters) -> Result<(), Failure> {
        let uid = p.uid.unwrap_or(self.user.uid);
        if uid != self.user.uid {
            self.administrator()?;
        }
        let hash = entries::hash_of(&p.name)?;
        self.done(
            "RemoveFile",
            &format!("{} of {uid}", p.name),
            self.lifecycle.cluster()?.store.remove(hash, uid).await,
        )
    }
}
