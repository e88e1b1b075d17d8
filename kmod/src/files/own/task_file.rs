// SPDX-License-Identifier: GPL-2.0-only

//! Files of `/proc` about a thread or process that may not be there when the files are created.
//!
//! One about an outsider is opened again if everybody may do that, and that very process runs on the target. Otherwise it reads as
//! if the process had ended. One about an arriving process begins like that, too, and is replaced when all threads exist.

use super::equal::name_in;
use super::{only, state_in, Creator, Kind, TaskPath};
use crate::base::bytes::joined;
use crate::proto::file::flag;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Idle;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::str::CString;

pub(super) struct TaskFile;

impl Kind for TaskFile {
    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let started: u64 = state_in(state)?;
        let outsider = TaskPath::parse(name_in(state))
            .filter(|path| path.is_public() && started != 0)
            .map(|path| path.pid);
        let is_here = || {
            outsider
                .and_then(TaskRef::find)
                .is_some_and(|t| t.start_time() == started)
        };
        let path: KVec<u8> = joined(&[name_in(state)])?;
        let open = move || Held::open_without_links(&path, flag::NONBLOCK | flag::LARGE);
        let opened = is_here().then(|| by.as_user(|| by.puppet.ask(move || Ok(open().ok()))));
        match opened
            .transpose()?
            .flatten()
            .filter(|file| is_here() && file.is_of_kernel())
        {
            Some(file) => only(file),
            None => {
                let idle = Idle::start()?;
                let path = CString::try_from_fmt(fmt!("/proc/{}/stat", idle.pid()))?;
                only(
                    by.puppet
                        .ask(move || Held::open(path.to_bytes(), flag::LARGE))?,
                )
            }
        }
    }
}
