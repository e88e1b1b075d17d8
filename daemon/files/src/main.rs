// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssi-files SOCKET [--mount]`, which `ssid` starts with the path of its socket.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args_os().skip(1));
    let done = match &words[..] {
        [socket] if socket.as_encoded_bytes().starts_with(b"/") => {
            ssi_files::server::run(socket.as_ref(), false)
        }
        [socket, flag] if flag == "--mount" => ssi_files::server::run(socket.as_ref(), true),
        _ => Err(std::io::Error::other("ssid starts this program")),
    };
    u8::from(done.inspect_err(|e| eprintln!("ssi-files: {e}")).is_err()).into()
}
