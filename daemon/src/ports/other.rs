// SPDX-License-Identifier: MIT OR Apache-2.0

//! What another node has said about its message server.

use crate::ports::config::Server;

/// The message server of another node, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Other {
    /// None if the node has no message server.
    pub server: Option<Server>,
    /// Whether it has told this since it was heard last, and knows the message server of this node.
    pub has_met: bool,
}

impl Other {
    /// What is known when the node has `answered` a question about its server. `before` was known when it was asked.
    ///
    /// If `now` differs from that, the node has told of its server by itself meanwhile. Such a request can overtake an
    /// older answer, so if the two disagree, the node must be asked again.
    pub fn after_answer(
        before: Option<&Server>,
        now: Option<Server>,
        answered: Option<Server>,
    ) -> Self {
        let has_met = now.as_ref() == before || now == answered;
        let server = if has_met { answered } else { now };
        Self { server, has_met }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(certificate: u8) -> Server {
        Server {
            addr: "10.0.0.1:7".parse().unwrap(),
            certificate: vec![certificate],
        }
    }

    #[test]
    fn an_answer_replaces_what_was_known_before_the_question() {
        for answered in [None, Some(server(2))] {
            let other = Other::after_answer(Some(&server(1)), Some(server(1)), answered.clone());
            assert_eq!((other.server, other.has_met), (answered, true));
        }
    }

    #[test]
    fn a_late_answer_does_not_hide_a_server_that_has_started_since() {
        let other = Other::after_answer(None, Some(server(1)), None);
        assert_eq!((other.server, other.has_met), (Some(server(1)), false));
        assert!(Other::after_answer(None, Some(server(1)), Some(server(1))).has_met);
    }
}
