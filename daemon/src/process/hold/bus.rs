// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the properties of a unit over D-Bus. `systemctl show` prints the newlines of commands raw, so that a line of a script would
//! pass for a setting.
//!
//! Like systemctl, this uses the private socket of the manager: a user may have no bus, and a shutdown may have stopped that of the machine.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use zbus::Message;
use zbus::message::Type;
use zbus::zvariant::serialized::{Context, Data};
use zbus::zvariant::{Endian, Signature, Value};

use super::{Manager, silent};

/// The most that is read from a manager for one answer, with the signals before it.
const MAX_BYTES: u64 = 16 << 20;

/// The properties of a unit, each with the text of its value, or with one for each item of its list.
pub type Values = BTreeMap<String, Vec<String>>;

impl Manager {
    /// The properties of one of its units. Booleans read `yes` or `no`, times are in µs, bytes are hexadecimal, and the largest number reads `infinity`.
    pub(crate) fn properties(&self, unit: &str) -> io::Result<Values> {
        let socket = match self.user {
            Some(uid) => format!("/run/user/{uid}/systemd/private"),
            None => "/run/systemd/private".to_owned(),
        };
        let left = self.until.saturating_duration_since(Instant::now());
        self.act((socket, unit.to_owned(), left), ask)
    }
}

fn ask((socket, unit, within): (String, String, Duration)) -> io::Result<Values> {
    let escape = |byte: u8| match byte.is_ascii_alphabetic() {
        true => char::from(byte).to_string(),
        false => format!("_{byte:02x}"),
    };
    let name = String::from_iter(unit.bytes().map(escape));
    let call = Message::method_call(format!("/org/freedesktop/systemd1/unit/{name}"), "GetAll")
        .and_then(|call| call.interface("org.freedesktop.DBus.Properties"))
        .and_then(|call| call.build(&""))
        .map_err(io::Error::other)?;
    let mut stream = &UnixStream::connect(socket).map_err(|_| silent())?;
    stream.set_read_timeout(Some(within))?;
    let mut from = BufReader::new(stream.take(MAX_BYTES));
    // systemd would overlook a call that comes together with these lines.
    stream.write_all(b"\0AUTH EXTERNAL\r\nDATA\r\nBEGIN\r\n")?;
    let mut lines = from.by_ref().lines().take(2).map_while(Result::ok);
    lines
        .find(|line| line.starts_with("OK "))
        .ok_or_else(silent)?;
    stream.write_all(call.data().bytes())?;
    answer(from).map_err(|_| silent())
}

/// Reads messages up to the answer. A manager sends its signals to all who are connected.
fn answer(mut from: impl Read) -> io::Result<Values> {
    loop {
        let mut head = [0; 16];
        from.read_exact(&mut head)?;
        let number = |at: usize| {
            let bytes = [head[at], head[at + 1], head[at + 2], head[at + 3]];
            u64::from(u32::from_ne_bytes(bytes))
        };
        let (body_bytes, fields_bytes) = (number(4), number(12).next_multiple_of(8));
        io::copy(&mut from.by_ref().take(fields_bytes), &mut io::sink())?;
        let mut body = Vec::new();
        from.by_ref().take(body_bytes).read_to_end(&mut body)?;
        if head[1] == Type::Error as u8 {
            return Err(io::ErrorKind::InvalidInput.into());
        } else if head[1] == Type::MethodReturn as u8 {
            let body = Data::new(body, Context::new_dbus(Endian::native(), 0));
            let (all, _): (HashMap<String, Value<'_>>, _) =
                body.deserialize().map_err(io::Error::other)?;
            let texts = |value: Value<'_>| match value {
                Value::Array(items) if *items.element_signature() == Signature::U8 => {
                    vec![items.iter().map(text).collect()]
                }
                Value::Array(items) => items.iter().map(text).collect(),
                value => vec![text(&value)],
            };
            return Ok(all.into_iter().map(|one| (one.0, texts(one.1))).collect());
        }
    }
}

/// The parts of a compound value are joined by spaces, without its flags. So an empty filter reads as nothing.
fn text(value: &Value<'_>) -> String {
    let joined = |parts: &[Value<'_>]| {
        let parts = parts.iter().filter(|part| !matches!(part, Value::Bool(_)));
        Vec::from_iter(parts.map(text)).join(" ")
    };
    match value {
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::U64(u64::MAX) => "infinity".to_owned(),
        Value::U64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U8(byte) => format!("{byte:02x}"),
        Value::Str(text) => text.as_str().to_owned(),
        Value::Array(items) => joined(items.inner()),
        Value::Structure(parts) => joined(parts.fields()),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_a_command_is_no_setting() {
        let command = ("/bin/sh", vec!["sh", "-c", "a\nDelegate=yes\n"], false);
        let properties = HashMap::from([
            ("ExecStart", Value::from(vec![command])),
            ("Delegate", false.into()),
            ("InvocationID", vec![1_u8, 0xfe].into()),
            ("KillSignal", 15.into()),
            ("RuntimeMaxUSec", u64::MAX.into()),
            ("RestrictFileSystems", (false, Vec::<&str>::new()).into()),
        ]);
        let call = Message::method_call("/", "GetAll").unwrap().build(&"");
        let signal = Message::signal("/", "a.b", "UnitNew").unwrap().build(&"a");
        let reply = Message::method_return(&call.unwrap().header()).unwrap();
        let (signal, reply) = (signal.unwrap(), reply.build(&properties).unwrap());
        let bytes = [signal.data().bytes(), reply.data().bytes()].concat();
        let values = answer(&bytes[..]).unwrap();
        let expected = [
            "no",
            "/bin/sh sh -c a\nDelegate=yes\n",
            "01fe",
            "15",
            "",
            "infinity",
        ];
        assert!(values.values().flatten().eq(expected), "{values:?}");
        assert!(answer(&bytes[..bytes.len() - 1]).is_err());
    }
}
