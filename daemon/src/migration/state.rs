// SPDX-License-Identifier: MIT OR Apache-2.0

//! The kinds of state that a program has outside of its processes, and what each way of moving does with them.
//!
//! A kind is one file below this one that implements [`State`], and one line in `kinds!`. It then takes part in every move,
//! image and dry run, and in the table of `Documentation/reference/plan.md`. The module has the last word on frozen processes.

#[cfg(test)]
mod tests;
mod tree;

use std::collections::BTreeMap;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

#[cfg(test)]
use self::tests::Examples;
pub(crate) use self::tree::{Selection, Tree};
use crate::base::priority::inherited;
use crate::migration::carry::outgoing::Outcome;
use crate::migration::intent::Intent;
use crate::migration::plan::Plan;
use crate::module::forecast::Forecast;
use crate::this_node::blocking;
use crate::transport::messages::plan::{Fit, Needs};
use crate::transport::messages::{Prepare, Prepared};
use crate::worker;

/// Declares the file of each kind, and lists its type.
macro_rules! kinds {
    ($($file:ident :: $state:ident,)*) => {
        $(pub(crate) mod $file;)*

        const KINDS: &[Kind] = &[$(Kind {
            name: stringify!($file),
            stage: $file::$state::stage,
            survey: |tree| Ok(Box::new($file::$state::survey(tree)?)),
            #[cfg(test)]
            examples: $file::$state::examples,
        }),*];
    };
}

// Refusals and notes come in this order. `directories` reads what `listeners` has added to the request.
kinds! {
    ipc::SharedIpc,
    mapped_files::MappedFiles,
    cpus::Cpus,
    bindings::Bindings,
    sandbox::Sandbox,
    limits::Limits,
    filters::Filters,
    cluster_files::ClusterFiles,
    memory::Memory,
    mounts::Mounts,
    numa::Policies,
    temporary_files::TemporaryFiles,
    ports::Ports,
    listeners::Listeners,
    shared_files::SharedFiles,
    watches::Watches,
    descriptors::Descriptors,
    directories::Directories,
    inodes::Inodes,
    groups::Groups,
    waits::Waits,
}

/// When a kind is surveyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Before a move changes anything, such as the unit of its processes.
    First,
    /// With the other kinds that touch no file of the program. `ssictl why` without a target stops here.
    Quick,
    /// Just before the target is asked, on a thread that may wait for a file server.
    Full,
}

/// One kind of state. The methods are called in their order here.
pub(crate) trait State: Send + Sync {
    fn stage() -> Stage
    where
        Self: Sized,
    {
        Stage::Full
    }

    /// Finds what the running processes have of this kind. Blocks. An error refuses the move.
    fn survey(tree: &Tree) -> Result<Self, Failure>
    where
        Self: Sized;

    /// Adds what the target has to know. An image keeps the request for its restart.
    fn request(&self, _request: &mut Prepare, _needs: &mut Needs) {}

    /// In the dry run of a live move: looks for what the move itself leaves to the modules. Blocks.
    fn foresee(&mut self, _tree: &Tree, _target: &Target) {}

    /// Adds the fates, by `plan.intent`, and does no I/O. It is called before and after the answer of the `target`, and an
    /// image never has one. An error refuses the move.
    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure>;

    /// After a live move: corrects the survey by what has happened, for the plan that is reported. Blocks.
    fn review(&mut self) {}

    /// Adds the rows of the manual's table.
    #[cfg(test)]
    fn examples(table: &mut Examples)
    where
        Self: Sized;
}

struct Kind {
    name: &'static str,
    stage: fn() -> Stage,
    survey: fn(&Tree) -> Result<Box<dyn State>, Failure>,
    #[cfg(test)]
    examples: fn(&mut Examples),
}

/// What is known of the target of a live move.
#[derive(Debug)]
pub(crate) struct Target {
    pub node: NodeId,
    pub answer: Prepared,
    pub fit: Fit,
    /// The number of its CPUs.
    pub processors: Option<u32>,
    /// What it has got of the user's temporary files.
    pub carried: Option<Outcome>,
    /// In a dry run: what the module would do.
    pub forecast: Option<Forecast>,
}

/// The kinds that were surveyed, by their places in [`KINDS`].
#[derive(Default)]
pub(crate) struct Inventory(BTreeMap<usize, Box<dyn State>>);

impl Inventory {
    /// Surveys the kinds up to `stage`, those of the first only once, and refuses what no target would take. Blocks.
    pub(crate) fn survey(mut self, tree: &Tree, stage: Stage) -> Result<Self, Failure> {
        // An image of a worker would give its user what this daemon has passed to it.
        if let Some(pid) = worker::pids()
            .into_iter()
            .find(|pid| tree.pids.contains(pid))
        {
            return Err(Failure::NoProcess(pid));
        }
        for (place, kind) in KINDS.iter().enumerate() {
            let is_done = (kind.stage)() == Stage::First && self.0.contains_key(&place);
            if (kind.stage)() <= stage && !is_done {
                self.0.insert(place, (kind.survey)(tree)?);
            }
        }
        self.plan(tree.intent(), None)?;
        Ok(self)
    }

    /// Calls [`Self::survey`] on another thread, for a stage that waits for no file server.
    pub(crate) async fn check(self, selection: Selection, stage: Stage) -> Result<Self, Failure> {
        blocking(inherited(move || self.survey(&Tree::of(selection), stage))).await?
    }

    pub(crate) fn request(&self, request: &mut Prepare) {
        let mut needs = request.needs.take().unwrap_or_default();
        self.0
            .values()
            .for_each(|state| state.request(request, &mut needs));
        request.needs = Some(needs);
    }

    pub(crate) fn foresee(&mut self, tree: &Tree, target: &Target) {
        self.0
            .values_mut()
            .for_each(|state| state.foresee(tree, target));
    }

    /// Decides the fates. This is a pure function, and the same for all ways of moving.
    pub(crate) fn plan(&self, intent: Intent, target: Option<&Target>) -> Result<Plan, Failure> {
        let mut plan = Plan::new(intent);
        for (place, state) in &self.0 {
            state.plan(target, plan.about(KINDS[*place].name))?;
        }
        plan.must_be_acceptable()?;
        Ok(plan)
    }

    pub(crate) fn review(&mut self) {
        self.0.values_mut().for_each(|state| state.review());
    }
}
