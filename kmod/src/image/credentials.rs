// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Credentials: the system calls with which a task changes its own credentials into those of another process.
//!
//! The task makes the calls itself, with the rights that it has. If the kernel refuses one of them, the migration
//! fails. Only credentials that differ are set, because an ordinary user may not even set the values that he already
//! has.

use crate::image::Creds;

/// The number of capabilities that are carried: 0 to 40.
const CAPABILITIES: u64 = 41;
/// `SECBIT_KEEP_CAPS`: a change of the user ID does not clear the permitted capabilities.
const KEEP_CAPS: u32 = 1 << 4;

/// One system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// setgroups(2), with the supplementary groups of the process.
    Groups,
    /// setresgid(2): real, effective, saved.
    Gids(u32, u32, u32),
    /// setresuid(2): real, effective, saved.
    Uids(u32, u32, u32),
    /// setfsgid(2).
    FsGid(u32),
    /// setfsuid(2).
    FsUid(u32),
    /// `PR_SET_KEEPCAPS`.
    KeepCaps(bool),
    /// `PR_CAPBSET_DROP` of one capability.
    DropBounding(u64),
    /// capset(2).
    Capabilities {
        /// The effective set.
        effective: u64,
        /// The permitted set.
        permitted: u64,
        /// The inheritable set.
        inheritable: u64,
    },
    /// `PR_CAP_AMBIENT_RAISE` (true) or `_LOWER` of one capability.
    Ambient(u64, bool),
    /// `PR_SET_SECUREBITS`.
    SecureBits(u32),
    /// `PR_SET_NO_NEW_PRIVS`.
    NoNewPrivs,
}

fn each(set: u64) -> impl Iterator<Item = u64> {
    (0..CAPABILITIES).filter(move |cap| set >> cap & 1 == 1)
}

/// Calls `step` for each system call that is needed to change the credentials `have` into `want`, in the right order.
/// `same_groups` tells that the supplementary groups are equal already.
///
/// # Errors
/// Stops at the first error of `step`, and returns it.
pub fn change<E>(
    have: &Creds,
    want: &Creds,
    same_groups: bool,
    mut step: impl FnMut(Step) -> Result<(), E>,
) -> Result<(), E> {
    if !same_groups {
        step(Step::Groups)?;
    }
    let mut fsgid = have.fsgid;
    if (have.gid, have.egid, have.sgid) != (want.gid, want.egid, want.sgid) {
        step(Step::Gids(want.gid, want.egid, want.sgid))?;
        fsgid = want.egid;
    }
    if fsgid != want.fsgid {
        step(Step::FsGid(want.fsgid))?;
    }
    if want.cap_inheritable & !have.cap_inheritable != 0 {
        // Later, the thread may have lost the right to add to this set.
        step(Step::Capabilities {
            effective: have.cap_effective,
            permitted: have.cap_permitted,
            inheritable: have.cap_inheritable | want.cap_inheritable,
        })?;
    }
    for cap in each(have.cap_bset & !want.cap_bset) {
        step(Step::DropBounding(cap))?;
    }
    let mut fsuid = have.fsuid;
    let mut ambient = have.cap_ambient;
    let other_user = (have.uid, have.euid, have.suid) != (want.uid, want.euid, want.suid);
    if other_user {
        if want.cap_permitted != 0 || want.securebits != have.securebits {
            step(Step::KeepCaps(true))?;
        }
        step(Step::Uids(want.uid, want.euid, want.suid))?;
        fsuid = want.euid;
        ambient = 0;
    }
    if fsuid != want.fsuid {
        step(Step::FsUid(want.fsuid))?;
    }
    let sets = |c: &Creds| (c.cap_effective, c.cap_permitted, c.cap_inheritable);
    let has_some = have.cap_permitted | want.cap_permitted | want.cap_inheritable != 0;
    let other_sets = has_some && (other_user || fsuid != want.fsuid || sets(have) != sets(want));
    let raised = want.cap_ambient & !ambient;
    let other_bits = (have.securebits ^ want.securebits) & !KEEP_CAPS != 0;
    if other_sets && (raised != 0 || other_bits) {
        // The next steps need capabilities that may be missing in the final sets.
        step(Step::Capabilities {
            effective: have.cap_permitted,
            permitted: have.cap_permitted,
            inheritable: want.cap_inheritable,
        })?;
    }
    for cap in each(ambient & !want.cap_ambient) {
        step(Step::Ambient(cap, false))?;
    }
    for cap in each(raised) {
        step(Step::Ambient(cap, true))?;
    }
    if other_bits {
        step(Step::SecureBits(want.securebits))?;
    } else if other_user || have.securebits != want.securebits {
        step(Step::KeepCaps(want.securebits & KEEP_CAPS != 0))?;
    }
    if other_sets {
        step(Step::Capabilities {
            effective: want.cap_effective,
            permitted: want.cap_permitted,
            inheritable: want.cap_inheritable,
        })?;
    }
    if want.no_new_privs != 0 && have.no_new_privs == 0 {
        step(Step::NoNewPrivs)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u64 = (1 << CAPABILITIES) - 1;

    fn root() -> Creds {
        Creds {
            cap_permitted: ALL,
            cap_effective: ALL,
            cap_bset: ALL,
            ..Creds::default()
        }
    }

    fn user(id: u32) -> Creds {
        Creds {
            uid: id,
            euid: id,
            suid: id,
            fsuid: id,
            gid: id,
            egid: id,
            sgid: id,
            fsgid: id,
            cap_bset: ALL,
            ..Creds::default()
        }
    }

    /// Simulates the calls by the rules of capabilities(7) and credentials(7). Returns the first call that is not
    /// allowed.
    fn carried_out(have: Creds, want: Creds) -> Result<Creds, Step> {
        let mut c = have;
        change(&have, &want, true, |s| {
            let can = |cap: u32| c.cap_effective >> cap & 1 == 1;
            let (setpcap, setuid, setgid) = (can(8), can(7), can(6));
            let allowed = match s {
                Step::Groups => setgid,
                Step::Gids(r, e, s) => {
                    let own = [c.gid, c.egid, c.sgid];
                    let may = setgid || [r, e, s].iter().all(|id| own.contains(id));
                    (c.gid, c.egid, c.sgid, c.fsgid) = (r, e, s, e);
                    may
                }
                Step::Uids(r, e, s) => {
                    let own = [c.uid, c.euid, c.suid];
                    let may = setuid || [r, e, s].iter().all(|id| own.contains(id));
                    if own.contains(&0) && ![r, e, s].contains(&0) {
                        c.cap_ambient = 0;
                        if c.securebits & KEEP_CAPS == 0 {
                            c.cap_permitted = 0;
                        }
                    }
                    if c.euid == 0 && e != 0 {
                        c.cap_effective = 0;
                    }
                    (c.uid, c.euid, c.suid, c.fsuid) = (r, e, s, e);
                    may
                }
                Step::FsGid(id) => {
                    c.fsgid = id;
                    setgid || [c.gid, c.egid, c.sgid].contains(&id)
                }
                Step::FsUid(id) => {
                    c.fsuid = id;
                    setuid || [c.uid, c.euid, c.suid].contains(&id)
                }
                Step::KeepCaps(yes) => {
                    c.securebits = c.securebits & !KEEP_CAPS | if yes { KEEP_CAPS } else { 0 };
                    true
                }
                Step::DropBounding(cap) => {
                    c.cap_bset &= !(1 << cap);
                    setpcap
                }
                Step::Capabilities {
                    effective,
                    permitted,
                    inheritable,
                } => {
                    let may = permitted & !c.cap_permitted == 0
                        && effective & !permitted == 0
                        && inheritable & !(c.cap_inheritable | c.cap_bset) == 0
                        && (setpcap || inheritable & !(c.cap_inheritable | c.cap_permitted) == 0);
                    c.cap_effective = effective;
                    c.cap_permitted = permitted;
                    c.cap_inheritable = inheritable;
                    c.cap_ambient &= permitted & inheritable;
                    may
                }
                Step::Ambient(cap, up) => {
                    c.cap_ambient = c.cap_ambient & !(1 << cap) | u64::from(up) << cap;
                    !up || c.cap_permitted & c.cap_inheritable & 1 << cap != 0
                }
                Step::SecureBits(bits) => {
                    c.securebits = bits;
                    setpcap
                }
                Step::NoNewPrivs => {
                    c.no_new_privs = 1;
                    true
                }
            };
            if allowed {
                Ok(())
            } else {
                Err(s)
            }
        })?;
        Ok(c)
    }

    #[test]
    fn equal_credentials_need_no_step() {
        for c in [root(), user(1000)] {
            change(&c, &c, true, Err::<(), _>).unwrap();
        }
    }

    #[test]
    fn root_can_get_any_credentials() {
        let net = 1 << 12;
        let wants = [
            root(),
            user(1000),
            Creds {
                no_new_privs: 1,
                ..user(1000)
            },
            Creds {
                cap_bset: net,
                ..user(1000)
            },
            Creds {
                cap_permitted: net,
                cap_effective: net,
                ..user(1000)
            },
            Creds {
                cap_permitted: net,
                cap_inheritable: net,
                cap_ambient: net,
                ..user(1000)
            },
            // The services of a user have one such capability: CAP_WAKE_ALARM.
            Creds {
                cap_inheritable: net,
                ..user(1000)
            },
            Creds {
                cap_inheritable: net,
                cap_bset: 0,
                ..user(1000)
            },
            Creds {
                securebits: KEEP_CAPS,
                cap_permitted: net,
                ..user(1000)
            },
            Creds {
                securebits: 0x2f,
                ..user(1000)
            },
            Creds {
                fsuid: 7,
                fsgid: 7,
                ..root()
            },
            Creds {
                cap_permitted: net,
                cap_effective: 0,
                ..root()
            },
            Creds {
                euid: 1000,
                fsuid: 1000,
                cap_effective: 0,
                ..root()
            },
        ];
        for want in wants {
            assert_eq!(carried_out(root(), want), Ok(want));
        }
    }

    #[test]
    fn user_cannot_gain_rights() {
        let set_user_id = Creds {
            suid: 0,
            euid: 0,
            fsuid: 0,
            ..user(1000)
        };
        assert!(carried_out(user(1000), root()).is_err());
        assert!(carried_out(user(1000), set_user_id).is_err());
        assert!(carried_out(user(1000), user(1001)).is_err());
        let mut less = user(1000);
        less.no_new_privs = 1;
        assert_eq!(carried_out(user(1000), less), Ok(less));
        assert_eq!(
            change(&user(1000), &user(1000), false, Err::<(), _>),
            Err(Step::Groups)
        );
    }
}
