// SPDX-License-Identifier: GPL-2.0-only

//! Files that each node has for itself, such as `/proc/stat`. The target opens its own.

use super::equal::name_in;
use super::{only, state_in, Creator, Ends, Kind};
use crate::base::bytes::joined;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::proto::node_file::is_node_file;
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::sync::Arc;

pub(super) struct NodeFile;

impl Kind for NodeFile {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (facts, n) = end.ok_or(EINVAL)?.look(None, &mut path)?;
        path.truncate(n);
        joined(&[&u64::from(facts.flags & flag::CARRIED).to_le_bytes(), &path])
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let flags = state_in::<u64>(state)? as u32 & flag::CARRIED;
        let path: KVec<u8> = joined(&[name_in(state)])?;
        if !is_node_file(&path, flags) {
            return Err(EBADMSG);
        }
        let file = by.as_user(|| {
            by.puppet
                .ask(move || Held::open(&path, flags | flag::NONBLOCK))
        })?;
        if flags & flag::PATH == 0
            && !(file.is_regular() && (file.is_of_kernel() || file.is_of_cgroup()))
        {
            return Err(ESTALE);
        }
        only(file)
    }
}
