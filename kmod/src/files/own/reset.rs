// SPDX-License-Identifier: GPL-2.0-only

//! Connections to sssd. They arrive as if the service had ended; see [`crate::proto::account_cache`].

use super::{only, Creator, Kind};
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Socket;
use crate::sys::prelude::*;
use crate::sys::task;

const SOCK_STREAM: u32 = 1;

pub(super) struct Reset;

impl Kind for Reset {
    fn create(&self, by: &Creator<'_>, _bytes: u64, _state: &[u8]) -> Result<KVec<Held>> {
        let creds = by.creds;
        let [client, service] = by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], || Socket::pair(SOCK_STREAM))?,
            None => Socket::pair(SOCK_STREAM),
        })?;
        // An end that is closed with unread data resets the connection.
        Socket::of(&client)?.send(&[0])?;
        service.put_now();
        client.mark_as_copy();
        only(client)
    }
}
