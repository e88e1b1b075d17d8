// SPDX-License-Identifier: MIT OR Apache-2.0

//! The one way in which this daemon acts for a user: in a worker, a process with his IDs and no capabilities that runs in his slice
//! and ends with its request. Everything here blocks.
//!
//! A worker runs the daemon's executable. So a call is a function that captures nothing, with arguments that are [`Marshal`]. It
//! finds none of the daemon's state there, such as its configuration.
//!
//! A user may kill or stop his worker. From then on all calls of that request fail, so it changes nothing more. A caller that takes
//! an error for a missing file must check [`Worker::must_be_alive`] before it relies on that.

mod channel;
mod file;
mod marshal;
mod process;
mod serve;
#[cfg(test)]
mod tests;

use std::io;
use std::marker::PhantomData;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use unum_api::failure::Failure;

pub use self::file::Status;
pub(crate) use self::marshal::marshal;
pub use self::marshal::{Marshal, Reader, Writer};
pub use self::process::pids;
use self::process::{Answerer, Process, Terms, damaged};
pub use self::serve::ask;
use crate::base::priority;
use crate::sys::FileUser;

/// How long a worker may wait for a file system, unless its request says otherwise.
const PATIENCE: Duration = Duration::from_mins(5);
/// The most users for whom one request has workers at a time. The oldest worker gives way.
const MAX_USERS: usize = 32;

/// Whether this executable can be a worker.
static IS_POSSIBLE: AtomicBool = AtomicBool::new(false);

/// Must be called at the start of a program that uses workers. In a worker, it does not return.
pub fn enter() {
    serve::run_if_marked();
    IS_POSSIBLE.store(true, Relaxed);
}

/// A worker could not be started, or has not answered.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the process that acts for user {uid} has failed: {why}")]
pub struct Lost {
    uid: u32,
    why: String,
}

impl From<Lost> for io::Error {
    fn from(lost: Lost) -> Self {
        Self::other(lost)
    }
}

impl From<Lost> for Failure {
    fn from(lost: Lost) -> Self {
        Self::Unavailable(lost.to_string())
    }
}

/// The workers of one request. They end when this is dropped.
#[derive(Debug)]
struct Team {
    terms: Terms,
    processes: Mutex<Vec<Process>>,
    lost: OnceLock<Lost>,
}

/// Acts for one user in one request. The process starts with the first call.
#[derive(Clone, Debug)]
pub struct Worker {
    /// The rights with which it acts.
    pub user: FileUser,
    enters_fuse: bool,
    team: Arc<Team>,
}

impl Worker {
    /// Begins a request. One that is [urgent](priority) runs outside the user's slice, whose limits must not cost him his programs.
    pub fn new(user: FileUser) -> Self {
        Self::with_patience(user, PATIENCE)
    }

    /// The same for a request that gives up when a call has slept for so long.
    pub fn with_patience(user: FileUser, patience: Duration) -> Self {
        let is_limited = !priority::is_urgent();
        Self::under(
            Terms {
                is_limited,
                patience,
            },
            user,
        )
    }

    /// The same for a short call that belongs to a drain, and so must work whatever the limits of the user are.
    pub fn outside_slice(user: FileUser, patience: Duration) -> Self {
        let is_limited = false;
        Self::under(
            Terms {
                is_limited,
                patience,
            },
            user,
        )
    }

    /// The same for a request whose memory has to count for the user, even if it is urgent.
    pub fn within_slice(user: FileUser) -> Self {
        let terms = Terms {
            is_limited: true,
            patience: PATIENCE,
        };
        Self::under(terms, user)
    }

    fn under(terms: Terms, user: FileUser) -> Self {
        let team = Arc::new(Team {
            terms,
            processes: Mutex::default(),
            lost: OnceLock::new(),
        });
        Self {
            user,
            enters_fuse: false,
            team,
        }
    }

    /// Acts for another user in the same request.
    pub fn as_user(&self, user: FileUser) -> Self {
        Self {
            user,
            enters_fuse: false,
            team: Arc::clone(&self.team),
        }
    }

    /// Acts for the same user, also inside his FUSE mounts. Their servers are his programs, so he decides what this worker finds:
    /// its answers must serve only for what is done with his own rights.
    pub fn entering_fuse(&self) -> Self {
        Self {
            enters_fuse: true,
            ..self.clone()
        }
    }

    /// This worker, or a new one if it is lost, to undo what it has done.
    pub fn renewed(&self) -> Self {
        match self.call((), |()| ()) {
            Ok(()) => self.clone(),
            Err(_) => Self {
                enters_fuse: self.enters_fuse,
                ..Self::under(self.team.terms, self.user.clone())
            },
        }
    }

    /// Checks that all calls of the request have had their answers.
    ///
    /// # Errors
    /// When one of its workers was lost.
    pub fn must_be_alive(&self) -> Result<(), Lost> {
        self.team.lost.get().cloned().map_or(Ok(()), Err)
    }

    /// Calls a function in the worker.
    ///
    /// # Errors
    /// When a worker of the request is lost.
    pub fn call<A: Marshal, R: Marshal>(
        &self,
        arguments: A,
        function: fn(A) -> R,
    ) -> Result<R, Lost> {
        self.call_with(arguments, function, &mut |_, _| Err(damaged()))
    }

    /// The same for a function that may [`ask`]. `answer` must not call a worker of this request.
    ///
    /// # Errors
    /// When a worker of the request is lost.
    pub fn converse<A: Marshal, R: Marshal, Q: Marshal, S: Marshal>(
        &self,
        arguments: A,
        function: fn(A) -> R,
        mut answer: impl FnMut(Q) -> S,
    ) -> Result<R, Lost> {
        self.call_with(arguments, function, &mut |question, send| {
            let answer = answer(Q::get(question).ok_or_else(damaged)?);
            let mut message = Writer::default();
            answer.put(&mut message);
            send(&message)
        })
    }

    fn call_with<A: Marshal, R: Marshal>(
        &self,
        arguments: A,
        function: fn(A) -> R,
        answer: Answerer<'_>,
    ) -> Result<R, Lost> {
        let mut all = self
            .team
            .processes
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.must_be_alive()?;
        let result = self
            .process(&mut all)
            .and_then(|process| process.call(function, arguments, answer));
        result.map_err(|e| self.lose(&mut all, &e))
    }

    fn process<'a>(&self, all: &'a mut Vec<Process>) -> io::Result<&'a Process> {
        let is_it = |one: &Process| one.user == self.user && one.enters_fuse == self.enters_fuse;
        if let Some(index) = all.iter().position(is_it) {
            return Ok(&all[index]);
        }
        if !IS_POSSIBLE.load(Relaxed) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        if all.len() == MAX_USERS {
            all.remove(0);
        }
        all.push(Process::start(
            &self.user,
            self.enters_fuse,
            self.team.terms,
        )?);
        Ok(&all[all.len() - 1])
    }

    fn lose(&self, all: &mut Vec<Process>, e: &io::Error) -> Lost {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        all.clear();
        let why = match e.kind() {
            BrokenPipe | ConnectionReset | UnexpectedEof => "it was killed".to_owned(),
            _ => e.to_string(),
        };
        let uid = self.user.uid;
        self.team.lost.get_or_init(|| Lost { uid, why }).clone()
    }

    /// Calls a function that returns a result, and perhaps a value that stays in the worker.
    ///
    /// # Errors
    /// Those of the function, and the loss of a worker.
    pub fn try_keep<A: Marshal, R: Marshal, T: 'static>(
        &self,
        arguments: A,
        function: fn(A) -> io::Result<(R, Option<T>)>,
    ) -> io::Result<(R, Option<Remote<T>>)> {
        let number = next_number();
        let (result, is_kept) = self.call(
            (number, function, arguments),
            |(number, function, arguments)| {
                let (result, value) = function(arguments)?;
                io::Result::Ok((
                    result,
                    value.map(|value| serve::keep(number, value)).is_some(),
                ))
            },
        )??;
        Ok((result, is_kept.then(|| self.remote(number))))
    }

    /// Makes a value that stays in the worker.
    ///
    /// # Errors
    /// When a worker of the request is lost.
    pub fn keep<A: Marshal, T: 'static>(
        &self,
        arguments: A,
        function: fn(A) -> T,
    ) -> Result<Remote<T>, Lost> {
        let number = next_number();
        self.call(
            (number, function, arguments),
            |(number, function, arguments)| serve::keep(number, function(arguments)),
        )?;
        Ok(self.remote(number))
    }

    fn remote<T>(&self, number: u64) -> Remote<T> {
        Remote {
            worker: self.clone(),
            number,
            value: PhantomData,
        }
    }
}

fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Relaxed)
}

/// A value in a worker, such as an open file. To drop it blocks, unless the request ends with it.
#[derive(Debug)]
pub struct Remote<T> {
    worker: Worker,
    number: u64,
    value: PhantomData<fn() -> T>,
}

impl<T: 'static> Remote<T> {
    /// Calls a function with the value.
    ///
    /// # Errors
    /// When a worker of the request is lost.
    pub fn call<A: Marshal, R: Marshal>(
        &self,
        arguments: A,
        function: fn(&mut T, A) -> R,
    ) -> Result<R, Lost> {
        self.converse(arguments, function, |(): ()| ())
    }

    /// See [`Worker::converse`].
    ///
    /// # Errors
    /// When a worker of the request is lost.
    pub fn converse<A: Marshal, R: Marshal, Q: Marshal, S: Marshal>(
        &self,
        arguments: A,
        function: fn(&mut T, A) -> R,
        answer: impl FnMut(Q) -> S,
    ) -> Result<R, Lost> {
        self.worker.converse(
            (self.number, function, arguments),
            |(number, function, arguments)| {
                serve::with_kept(number, |value| function(value, arguments))
            },
            answer,
        )
    }
}

impl<T> Drop for Remote<T> {
    fn drop(&mut self) {
        if Arc::strong_count(&self.worker.team) > 1 {
            drop(self.worker.call(self.number, serve::release));
        }
    }
}
