// SPDX-License-Identifier: MIT OR Apache-2.0

//! What users can ask of the daemon: who may do what, and which calls are written to the audit log. A front end makes a
//! [`Caller`] for each client, calls its methods, and decides nothing itself.

mod access;
mod account;
mod address;
mod admin;
mod balance;
mod check;
mod checkpoint;
mod drain;
mod events;
mod load;
mod lock;
mod password;
mod permission;
mod pods;
mod port;
mod processes;
mod reboot;
mod site;
mod status;
mod store;
mod stream;
mod terminal;
mod upgrade;
mod value;
mod volume;

use std::sync::Arc;

use unum_api::failure::Failure;
use unum_state::State;

use self::lock::LockSession;
use crate::base::audit::{DONE, Event};
use crate::base::user::User;
use crate::cluster::lifecycle::Lifecycle;
use crate::this_node::outcome;

/// The client of a method that can send several replies of the type `T`.
pub(crate) trait Client<T> {
    /// Why the connection has ended.
    type Error;
    const CLOSED: Self::Error;

    /// Whether it takes other replies than the last one.
    fn wants_more(&self) -> bool;
    /// Whether it keeps up with the replies. One that is suspended does not.
    fn keeps_up(&self) -> bool;
    /// Sends a reply that is not the last one.
    fn send(&mut self, reply: T) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Whether it will send no other call.
    fn has_hung_up(&self) -> bool;
    /// Whether it has closed the connection.
    fn is_closed(&self) -> bool;
}

/// The last reply to the client `C`, unless the connection has ended before.
type Last<T, C> = Result<Result<T, Failure>, <C as Client<T>>::Error>;

/// A user who is connected. When the connection ends, the front end calls [`Caller::end_session`].
pub(crate) struct Caller {
    lifecycle: Arc<Lifecycle>,
    user: User,
    lock_session: LockSession,
    presented: Option<unum_api::access::PresentParameters>,
}

impl Caller {
    pub(crate) fn new(lifecycle: Arc<Lifecycle>, user: User) -> Self {
        Self {
            lifecycle,
            user,
            lock_session: LockSession::default(),
            presented: None,
        }
    }

    fn administrator(&self) -> Result<(), Failure> {
        match self.user.is_admin {
            true => Ok(()),
            false => Err(Failure::NotAdministrator),
        }
    }

    /// Records the result of a call in the audit log.
    fn done<T>(
        &self,
        action: &'static str,
        subject: &str,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.lifecycle.audit().record(Event::Governed {
            uid: self.user.uid,
            action,
            subject: subject.to_owned(),
            outcome: outcome(&result, DONE),
        });
        result
    }

    /// Does `work` only for an administrator, and records its result or the refusal.
    async fn govern<T>(
        &self,
        action: &'static str,
        subject: &str,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match self.administrator() {
            Ok(()) => self.done(action, subject, work.await),
            Err(refused) => self.done(action, subject, Err(refused)),
        }
    }

    /// The current replicated state, confirmed by a majority.
    async fn read_state(&self) -> Result<Arc<State>, Failure> {
        self.lifecycle.cluster()?.node.membership()?.read().await
    }
}
