// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the message server sends: lines of text, some of which are followed by a message.

use std::io::{self, BufRead, ErrorKind, Read};

/// Longest line. The first one describes the server, and has some hundred bytes.
const MAX_LINE_BYTES: u64 = 64 << 10;
/// Longest message. Programs send at most [`crate::MAX_BYTES`], but the server may have more to say about itself.
const MAX_MESSAGE_BYTES: u64 = 64 << 20;

/// A message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Where it was sent to.
    pub subject: String,
    /// Number of the subscription through which it came.
    pub subscription: usize,
    /// Where replies have to go; empty if nobody waits for any.
    pub reply: String,
    /// The content.
    pub data: Vec<u8>,
    /// Whether the server sent it, because there is nobody who would get an earlier message.
    pub is_unserved: bool,
}

/// Something that the server sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message.
    Message(Message),
    /// The server wants to know whether this side is alive.
    Ping,
    /// The answer to the same question.
    Pong,
    /// The server refused something.
    Refused(String),
    /// Something that needs no answer, or a message that no program of this crate sends.
    Other,
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        format!("the NATS broker sent {what}"),
    )
}

/// Reads what comes next.
///
/// # Errors
/// When the connection ends, or the server sends something else than it should.
pub fn read(from: &mut impl BufRead) -> io::Result<Event> {
    let mut line = Vec::new();
    from.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
    if line.is_empty() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let line = line
        .strip_suffix(b"\r\n")
        .ok_or_else(|| invalid("a line without an end"))?;
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    let (verb, rest) = (parts.next(), parts.next().unwrap_or_default());
    match verb.unwrap_or_default() {
        b"MSG" => message(from, false, rest),
        b"HMSG" => message(from, true, rest),
        b"PING" => Ok(Event::Ping),
        b"PONG" => Ok(Event::Pong),
        b"-ERR" => {
            let why = String::from_utf8_lossy(rest);
            Ok(Event::Refused(why.trim_matches('\'').to_owned()))
        }
        _ => Ok(Event::Other),
    }
}

/// Reads the message after a line. The line has its subject, the number of the subscription, perhaps a subject for
/// replies, and the length, before which that of the headers stands if there are any.
///
/// Users choose the subjects, which can have all bytes but spaces, tabs and newlines. So only a space separates words.
fn message(from: &mut impl BufRead, has_headers: bool, line: &[u8]) -> io::Result<Event> {
    let wrong = || invalid("a message that cannot be read");
    let number = |word: &[u8]| std::str::from_utf8(word).ok()?.parse::<u64>().ok();
    let mut words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let mut length = || number(words.pop()?);
    let all = length()
        .filter(|all| *all <= MAX_MESSAGE_BYTES)
        .ok_or_else(wrong)?;
    let headers = if has_headers {
        length().ok_or_else(wrong)?
    } else {
        0
    };
    let (subject, subscription, reply) = match words[..] {
        [subject, subscription] => (subject, subscription, &[][..]),
        [subject, subscription, reply] => (subject, subscription, reply),
        _ => return Err(wrong()),
    };
    let subscription = number(subscription).and_then(|n| usize::try_from(n).ok());
    let subscription = subscription.ok_or_else(wrong)?;
    let mut data = Vec::new();
    from.take(all + 2).read_to_end(&mut data)?;
    if !data.ends_with(b"\r\n") || u64::try_from(data.len()).ok() != Some(all + 2) {
        return Err(wrong());
    }
    data.truncate(data.len() - 2);
    let headers = usize::try_from(headers).ok().filter(|n| *n <= data.len());
    let content = data.split_off(headers.ok_or_else(wrong)?);
    let text = |word: &[u8]| String::from_utf8(word.to_vec());
    let (Ok(subject), Ok(reply)) = (text(subject), text(reply)) else {
        return Ok(Event::Other);
    };
    Ok(Event::Message(Message {
        subject,
        subscription,
        reply,
        data: content,
        is_unserved: data.starts_with(b"NATS/1.0 503"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all(mut text: &[u8]) -> Vec<Event> {
        std::iter::from_fn(|| read(&mut text).ok()).collect()
    }

    #[test]
    fn messages_are_read_with_and_without_replies_and_headers() {
        let text = b"INFO {}\r\nMSG a.b 7 2\r\n\r\n\r\nMSG a 8 r 3\r\nx\0y\r\nPING\r\n\
            HMSG r 1 16 17\r\nNATS/1.0 503\r\n\r\nz\r\n-ERR 'No'\r\n+OK\r\nPONG\r\n";
        let message = |subject: &str, subscription, reply: &str, data: &[u8], is_unserved| {
            Event::Message(Message {
                subject: subject.to_owned(),
                subscription,
                reply: reply.to_owned(),
                data: data.to_vec(),
                is_unserved,
            })
        };
        let wanted = [
            Event::Other,
            message("a.b", 7, "", b"\r\n", false),
            message("a", 8, "r", b"x\0y", false),
            Event::Ping,
            message("r", 1, "", b"z", true),
            Event::Refused("No".to_owned()),
            Event::Other,
            Event::Pong,
        ];
        assert_eq!(all(text), wanted);
    }

    /// Otherwise the sender of a message could choose who it seems to come from, and which subscription gets it.
    #[test]
    fn a_subject_with_odd_characters_is_one_word_and_ends_no_connection() {
        for odd in ["\x0b", "\x0c", "\r", "\x1c", "\u{85}", "\u{a0}", "\u{2003}"] {
            let subject = format!("work.1.x.2.3{odd}0");
            let text = format!("MSG {subject} 7 r{odd}s 1\r\nx\r\n");
            let Event::Message(message) = read(&mut text.as_bytes()).unwrap() else {
                panic!("{odd:?}");
            };
            assert_eq!(
                (message.subject, message.subscription, message.reply),
                (subject, 7, format!("r{odd}s"))
            );
        }
        let no_text = b"MSG a.\xff 1 1\r\nx\r\nMSG a 1 \xff 1\r\nx\r\nPING\r\n";
        assert_eq!(all(no_text), [Event::Other, Event::Other, Event::Ping]);
    }

    #[test]
    fn what_is_no_message_is_refused() {
        for wrong in [
            &b"MSG a 1 5\r\nabc\r\n"[..],
            b"MSG a 1 99999999999\r\n",
            b"MSG a x 0\r\n\r\n",
            b"MSG a 1 -1\r\n\r\n",
            b"HMSG a 1 9 1\r\nx\r\n",
            b"MSG 1\r\n",
            b"PING",
            b"",
        ] {
            assert_eq!(all(wrong), [], "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(head in "H?MSG( [a1]){0,4}( [0-9]{1,3}){0,3}\r\n", rest in prop::collection::vec(any::<u8>(), 0..99)) {
            all(&[head.as_bytes(), &rest].concat());
            all(&rest);
        }
    }
}
