// SPDX-License-Identifier: MIT OR Apache-2.0

//! A daemon whose answers a test chooses.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use serde_json::json;
use unum_api::testing::examples;
use unum_api::varlink::{Call, Frames, MAX_CALL_BYTES, Reply, encode};

/// Answers with an example.
pub(crate) fn example(call: &Call) -> Reply {
    let method = call.method.rsplit_once('.').unwrap().1;
    Reply {
        parameters: Some(examples()[method].reply.clone()),
        ..Reply::default()
    }
}

fn converse(
    mut stream: UnixStream,
    answer: impl Fn(&Call) -> Reply,
) -> Result<(), unum_api::varlink::Error> {
    let mut frames = Frames::new(MAX_CALL_BYTES);
    let mut chunk = [0; 4096];
    loop {
        while let Some(call) = frames.take::<Call>()? {
            if call.method.ends_with(".Drain") {
                let mut report = json!(answer(&call));
                report["continues"] = true.into();
                stream.write_all(&encode(&report)?).unwrap();
            }
            stream.write_all(&encode(&answer(&call))?).unwrap();
        }
        match stream.read(&mut chunk) {
            Ok(0) | Err(_) => return Ok(()),
            Ok(n) => frames.push(&chunk[..n]),
        }
    }
}

/// Answers on a socket in `dir`, and returns its path.
pub(crate) fn serve(dir: &Path, answer: impl Fn(&Call) -> Reply + Send + 'static) -> PathBuf {
    let socket = dir.join("socket");
    let _ = std::fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            converse(stream.unwrap(), &answer).unwrap();
        }
    });
    socket
}
