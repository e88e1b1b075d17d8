// SPDX-License-Identifier: GPL-2.0-only

//! The pause of a migration: ssid works while the processes stand still, before their files are judged.

use super::findings::{records, Findings};
use super::outgoing::{leaving, Leaving};
use crate::base::events;
use crate::capture::{Judged, Refusal};
use crate::proto::uapi::{Attr, Attrs, Cmd, Reason, PAUSE_MS};
use crate::proto::wire::Kind;
use crate::sys::prelude::*;

/// Tells ssid that the processes stand still, and waits for it, if it has asked for that.
#[inline(never)]
pub(super) fn wait_for_ssid(m: &Leaving) -> Judged<KBox<Findings>> {
    if !m.pauses {
        return Ok(KBox::new(Findings::default(), GFP_KERNEL)?);
    }
    if let Some(tape) = &m.tape {
        tape.write(Kind::Working, &[])?;
        let names = records(tape.read(&mut KVVec::new())?.1)?;
        return Ok(KBox::new(
            Findings {
                names,
                ..Findings::default()
            },
            GFP_KERNEL,
        )?);
    }
    events::tell(Cmd::Paused, |w| w.u64(Attr::Token, m.token))?;
    let findings = m.wait_for_findings(PAUSE_MS).filter(|f| !f.has_failed);
    findings
        .ok_or_else(|| Refusal::named(Reason::TargetLost, 0, b"ssid has not prepared it in time"))
}

/// Handles [`Cmd::Proceed`].
///
/// # Errors
/// `ENOENT` when the migration has ended; `EINVAL`, `ENOMEM`.
#[inline(never)]
pub fn proceed(a: &Attrs<'_>) -> Result {
    let m = leaving::get(a.u64(Attr::Token)?).ok_or(ENOENT)?;
    m.set_findings(KBox::new(Findings::parse(a)?, GFP_KERNEL)?);
    Ok(())
}
