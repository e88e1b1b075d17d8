// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last step of a drain, and the only one of a shutdown: services, and the processes that had moved before, do without this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::timeout;
use unum_api::failure::Failure;

use super::Drainer;
use super::supervision::TAKE_IN;
use crate::placement::reports::{ToCaller, describe};
use crate::process::hold::Hold;
use crate::process::proc;
use crate::process::programs;
use crate::process::service::Service;
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::Drained;

/// Why processes are detached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The programs that are still here go on.
    Drain,
    /// They are about to end.
    Shutdown,
}

/// A service that has deputies.
struct Leaving {
    hold: Hold,
    /// What is detached with it: its processes, and their descendants that belong to no service.
    members: BTreeSet<u32>,
    /// Its programs, for the report if it stays.
    programs: Vec<Drained>,
}

/// The processes of this node that run on others, by what they need to do without it.
#[derive(Default)]
struct Deputies {
    /// Those that cannot, each with the reason.
    staying: Vec<(Drained, String)>,
    /// Those for which no service is held.
    plain: BTreeSet<u32>,
    /// The services, by the user of their manager.
    of_managers: BTreeMap<Option<u32>, Vec<Leaving>>,
}

impl Deputies {
    fn sort(roles: &Roles, mut named: Vec<Service>, occasion: Occasion) -> Self {
        let away = &roles.deputies;
        let cgroups = Vec::from_iter(away.iter().map(|pid| (*pid, proc::cgroup(*pid))));
        let unnamed = cgroups
            .iter()
            .filter_map(|(_, cgroup)| programs::service_of_deputy(cgroup));
        named.extend(BTreeSet::from_iter(unnamed));
        let here = roles.here(named.clone());
        // Such a parent would see that they have ended.
        let is_awaited = |pid: &u32| proc::parent(*pid).is_some_and(|up| here.is_program(up));
        let mut awaited = BTreeSet::from_iter(away.iter().copied().filter(is_awaited));
        // At a shutdown that does no harm. But a service would start such a process a second time after the boot.
        let mut orphans = BTreeSet::new();
        if occasion == Occasion::Shutdown {
            let is_free =
                |pid: &u32| programs::drained_service(&proc::cgroup(*pid), &named).is_none();
            let families = awaited.extract_if(.., is_free).flat_map(proc::family);
            orphans.extend(families.filter(|pid| away.contains(pid)));
        }
        let mut sorted = Self::default();
        let mut of_services = BTreeMap::<_, BTreeSet<u32>>::new();
        let mut of_none = BTreeSet::new();
        for (pid, cgroup) in cgroups {
            if orphans.contains(&pid) {
                continue;
            }
            match programs::drained_service(&cgroup, &named) {
                Some(service) => of_services.entry(service).or_default().insert(pid),
                None => of_none.insert(pid),
            };
        }
        for &pid in &awaited {
            let why = "a program waits for it that stays here".to_owned();
            sorted.staying.push((describe(pid), why));
        }
        sorted.plain = &of_none - &awaited;
        sorted.plain.append(&mut orphans);
        let services_here = here.services();
        for (service, pids) in of_services {
            let tops = programs::tops_among(&pids);
            let families = tops.iter().flat_map(|top| proc::family(*top));
            let below = BTreeSet::from_iter(families.filter(|pid| of_none.contains(pid)));
            sorted.plain.retain(|pid| !below.contains(pid));
            let programs = tops
                .into_iter()
                .filter(|top| !awaited.contains(top))
                .map(describe);
            if services_here.contains(&service) {
                let why = format!("other processes of {service} stay here");
                sorted.staying.extend(programs.map(|p| (p, why.clone())));
                continue;
            }
            let of_manager = sorted.of_managers.entry(service.user).or_default();
            of_manager.push(Leaving {
                members: &(&pids | &below) - &awaited,
                programs: programs.collect(),
                hold: Hold {
                    service,
                    pids: Vec::from_iter(pids),
                    main: None,
                },
            });
        }
        sorted
    }
}

impl Drainer {
    /// Detaches the processes that still have deputies, and reports those that need them. Returns the services that have left, or
    /// the first failure when all others have been tried.
    pub(super) async fn detach_rest(
        self: &Arc<Self>,
        named: &[Service],
        occasion: Occasion,
        to: &ToCaller,
    ) -> Result<BTreeSet<Service>, Failure> {
        let (roles, named) = (self.node.roles().await?, named.to_vec());
        let deputies = blocking(move || Deputies::sort(&roles, named, occasion)).await?;
        for (program, why) in deputies.staying {
            report(program, &why, to).await;
        }
        let mut first = self.detach(&Vec::from_iter(deputies.plain)).await.err();
        let mut managers = JoinSet::new();
        for (user, services) in deputies.of_managers {
            let (drainer, to) = (Arc::clone(self), to.clone());
            managers.spawn(async move {
                let left = drainer.detach_services(user, services, &to).await?;
                if occasion == Occasion::Drain {
                    let _ = timeout(TAKE_IN, drainer.offer_all(&left)).await;
                }
                Ok(left)
            });
        }
        let mut left = BTreeSet::new();
        while let Some(done) = managers.join_next().await {
            match done.unwrap_or_else(|e| Err(Failure::Unavailable(e.to_string()))) {
                Ok(holds) => left.extend(holds.into_iter().map(|hold| hold.service)),
                Err(f) => first = first.or(Some(f)),
            }
        }
        first.map_or(Ok(left), Err)
    }

    /// Offers services to the units on their new nodes, before this one goes down. [`Drainer::tend_services`] reports failures.
    async fn offer_all(self: &Arc<Self>, left: &[Hold]) {
        for hold in left {
            if let Some(node) = self.place_of(hold).await {
                let _ = self.offer(hold, node).await;
            }
        }
    }

    /// Holds and detaches the services of one manager. Returns those that have left.
    async fn detach_services(
        &self,
        user: Option<u32>,
        services: Vec<Leaving>,
        to: &ToCaller,
    ) -> Result<Vec<Hold>, Failure> {
        let holds = services.iter().map(|s| s.hold.clone()).collect();
        let begun = self.hold(user, holds).await;
        let (mut left, mut mains, mut first) = (Vec::new(), Vec::new(), None);
        for (mut leaving, begun) in services.into_iter().zip(begun) {
            let main = match main_of(&leaving.hold, begun) {
                Ok(main) => main.filter(|main| leaving.members.remove(main)),
                Err(why) => {
                    for program in leaving.programs {
                        report(program, &why, to).await;
                    }
                    continue;
                }
            };
            // When a main process ends, systemd sends SIGTERM to the others of its service. Their deputies would pass that on.
            match self.detach(&Vec::from_iter(leaving.members)).await {
                Ok(()) => {
                    mains.extend(main);
                    left.push(Hold {
                        main,
                        ..leaving.hold
                    });
                }
                Err(f) => first = first.or(Some(f)),
            }
        }
        let last = self.detach(&mains).await.err();
        first.or(last).map_or(Ok(left), Err)
    }
}

/// The main process of a service whose hold was `begun`, or why the service stays.
fn main_of(hold: &Hold, begun: Result<Option<u32>, String>) -> Result<Option<u32>, String> {
    let service = &hold.service;
    match begun {
        Ok(Some(main)) if !hold.pids.contains(&main) => {
            Err(format!("{service} runs here again, as process {main}"))
        }
        Ok(main) => Ok(main),
        Err(why) => Err(format!("{service} might be started a second time: {why}")),
    }
}

/// Reports a process that is away, and would still end with this node.
async fn report(process: Drained, why: &str, to: &ToCaller) {
    let why = format!("it runs on another node, but {why}");
    let _ = to.send(Ok(Drained { why, ..process }.into())).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_has_restarted_before_its_hold_stays() {
        let hold = Hold {
            service: Service::named("a").unwrap(),
            pids: vec![5, 6],
            main: None,
        };
        assert_eq!(main_of(&hold, Ok(Some(5))), Ok(Some(5)));
        assert_eq!(main_of(&hold, Ok(None)), Ok(None));
        let why = main_of(&hold, Ok(Some(7))).unwrap_err();
        assert_eq!(why, "a.service runs here again, as process 7");
    }
}
