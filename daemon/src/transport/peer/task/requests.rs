// SPDX-License-Identifier: MIT OR Apache-2.0

//! Requests between this node and the peer.

use std::sync::Arc;

use tokio::sync::mpsc;
use unum_api::failure::Failure;
use unum_api::site::EDGE_NODE;
use unum_state::reach::Reach;

use super::Task;
use crate::transport::messages::{Answer, Body, Call, Failed, Request};
use crate::transport::peer::Replies;

impl Task {
    /// Between an edge node and a server, only some requests pass.
    fn must_pass(&self, request: &Request, is_own: bool) -> Result<(), Failure> {
        let is_of_edge = is_own == (self.net.peer_table().reach() == Reach::Edge);
        let passes = if is_of_edge {
            request.is_for_edges()
        } else {
            request.is_served_by_edges()
        };
        if !self.status.borrow().is_apart || passes {
            return Ok(());
        }
        let text = "an edge node takes no part in that, and administers nothing";
        Err(Failure::declined(EDGE_NODE, text))
    }

    /// Handles a request of the peer, unless it has too many.
    pub(super) fn serve(&self, id: u64, request: Option<Request>) {
        let Some(conn) = &self.conn else { return };
        let replies = Replies {
            id,
            queue: conn.queue(),
        };
        if let Some(Err(failure)) = request.as_ref().map(|r| self.must_pass(r, false)) {
            conn.say(replies.body(Answer::Failed(Failed::from(&failure))));
            return;
        }
        let permit = request.as_ref().and_then(|r| self.served.take(r));
        let (request, permit) = match (request, permit) {
            (Some(request), Some(permit)) => (request, permit),
            (request, _) => {
                let text = match request {
                    None => "a request this node does not know",
                    Some(_) => "too many requests at once",
                };
                let failure = Failure::Unavailable(text.to_owned());
                // If the peer does not read its answers, this one is dropped, so that answers
                // cannot pile up here.
                conn.say(replies.body(Answer::Failed(Failed::from(&failure))));
                return;
            }
        };
        let served = Arc::clone(&self.service).serve(self.peer.id, request, replies);
        tokio::spawn(async move {
            served.await;
            drop(permit);
        });
    }

    /// Sends a request to the peer. The answers go to `answers`.
    pub(super) fn ask(&mut self, request: Request, answers: mpsc::Sender<Answer>) {
        self.pending.retain(|_, a| !a.is_closed());
        let Some(conn) = &self.conn else { return };
        if let Err(failure) = self.must_pass(&request, true) {
            let _ = answers.try_send(Answer::Failed(Failed::from(&failure)));
            return;
        }
        self.calls += 1;
        let call = Call {
            id: self.calls,
            request: Some(request),
        };
        self.pending.insert(self.calls, answers);
        conn.say_when_there_is_room(Body::Call(call));
    }
}
