// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last step of a drain: services, and the processes that had moved before, do without this node.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;

use super::drain::ToCaller;
use super::{Cluster, blocking};
use crate::process::hold::Hold;
use crate::process::service::Service;
use crate::process::{proc, programs};
use crate::transport::messages::Drained;

/// The processes of this node that run on others, and what may keep them from doing without it.
struct Deputies {
    /// Those for which a program waits that stays.
    awaited: BTreeSet<u32>,
    /// Those of each drained service.
    of_services: BTreeMap<Service, Vec<u32>>,
    /// The services of which processes stay.
    services_here: BTreeSet<Service>,
}

impl Deputies {
    fn sort(away: &BTreeSet<u32>, named: &[Service]) -> Self {
        let mut of_services = BTreeMap::<_, Vec<u32>>::new();
        for &pid in away {
            if let Some(service) = programs::drained_service(&proc::cgroup(pid), named) {
                of_services.entry(service).or_default().push(pid);
            }
        }
        Self {
            awaited: programs::awaited_here(away, named),
            of_services,
            services_here: programs::services_here(away, named),
        }
    }
}

impl Cluster {
    /// Detaches the processes that still have deputies, and reports those that need them. Returns the services that have left.
    pub(super) async fn detach_rest(
        &self,
        named: &[Service],
        to: &ToCaller,
    ) -> Result<BTreeSet<Service>, Failure> {
        let mut rest = self.deputies().await?;
        let (away, named) = (rest.clone(), named.to_vec());
        let deputies = blocking(move || Deputies::sort(&away, &named)).await?;
        for &pid in &deputies.awaited {
            report(pid, "a program waits for it that stays here", to).await;
            rest.remove(&pid);
        }
        let (mut left, mut mains) = (BTreeSet::new(), Vec::new());
        for (service, pids) in deputies.of_services {
            let hold = Hold {
                service: service.clone(),
                pids: pids.clone(),
            };
            let held = match deputies.services_here.contains(&service) {
                true => Err(format!("other processes of {service} stay here")),
                false => {
                    let held = self.hold(hold).await;
                    held.map_err(|f| format!("{service} might be started a second time: {f}"))
                }
            };
            match held {
                Ok(main) => {
                    mains.extend(main.filter(|main| pids.contains(main) && rest.remove(main)));
                    left.insert(service);
                }
                Err(why) => keep(pids, &why, &mut rest, to).await?,
            }
        }
        self.detach(&Vec::from_iter(rest)).await?;
        // When a main process ends, systemd sends SIGTERM to the others of its service. Their deputies would pass that on.
        self.detach(&mains).await?;
        Ok(left)
    }
}

/// Takes the processes of a service and their descendants out of `rest`, which is to be detached, and reports its programs.
async fn keep(
    pids: Vec<u32>,
    why: &str,
    rest: &mut BTreeSet<u32>,
    to: &ToCaller,
) -> Result<(), Failure> {
    let families = move || {
        let tops = programs::tops_among(&pids.into_iter().collect()).into_iter();
        Vec::from_iter(tops.map(|top| (top, proc::family(top))))
    };
    for (top, family) in blocking(families).await? {
        if rest.contains(&top) {
            report(top, why, to).await;
        }
        rest.retain(|pid| !family.contains(pid));
    }
    Ok(())
}

/// Reports a process that is away, and would still end with this node.
async fn report(pid: u32, why: &str, to: &ToCaller) {
    let report = Drained {
        pid,
        comm: proc::comm(pid),
        uid: proc::uids(pid).first().copied().unwrap_or_default(),
        why: format!("it runs on another node, but {why}"),
        ..Drained::default()
    };
    let _ = to.send(Ok(report.into())).await;
}
