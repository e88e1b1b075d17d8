// SPDX-License-Identifier: MIT OR Apache-2.0

//! What programs may rely on: see `keeps_released` in `daemon/api/src/testing.rs`.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use unum_api::testing::{keeps_released, variants};

use super::*;

/// Sends a request to the port for monitoring, and returns the answer.
fn http(machine: &Running, request: &str) -> String {
    let lifecycle = Arc::clone(&machine.lifecycle);
    machine._runtime.block_on(async {
        let (mut ours, theirs) = tokio::net::UnixStream::pair().unwrap();
        let server = tokio::spawn(crate::frontend::http::connection(theirs, lifecycle, || ()));
        let head = format!("{request} HTTP/1.1\r\nHost: n1\r\n\r\n");
        ours.write_all(head.as_bytes()).await.unwrap();
        let mut answer = String::new();
        ours.read_to_string(&mut answer).await.unwrap();
        server.await.unwrap().unwrap();
        answer
    })
}

#[test]
fn released_paths_remain_and_other_methods_are_refused() {
    let machines = Machines::new(1);
    let machine = machines.start(1);
    machines.found(&machine, 1);
    let paths = ["/metrics", "/healthz", "/readyz"].into_iter();
    let found = paths.filter(|path| !http(&machine, &format!("GET {path}")).contains(" 404 "));
    keeps_released("http", found.map(str::to_owned));
    assert!(http(&machine, "GET /").starts_with("HTTP/1.1 404 "));
    let refused = http(&machine, "POST /metrics").to_lowercase();
    assert!(refused.starts_with("http/1.1 405 "), "{refused}");
    assert!(refused.contains("\r\nallow: get, head\r\n"), "{refused}");
}

#[test]
fn an_invalid_parameter_is_named() {
    let machines = Machines::new(1);
    let machine = machines.start(1);
    let invalid = |method: &str, parameters: serde_json::Value| {
        let result = machine.call::<serde_json::Value>(method, parameters);
        let Err(varlink::Error::Reply { name, parameters }) = result else {
            panic!("{result:?}");
        };
        assert_eq!(name, "org.varlink.service.InvalidParameter");
        assert_eq!(parameters.as_object().unwrap().len(), 1);
        parameters["parameter"].as_str().unwrap().to_owned()
    };
    assert_eq!(invalid("Migrate", json!({ "pid": "x", "to": "n1" })), "pid");
    assert_eq!(invalid("Migrate", json!({ "pid": 1 })), "to");
    assert_eq!(invalid("Why", json!({ "pid": 1, "speed": 2 })), "speed");
    assert_eq!(
        invalid("Recover", json!({ "without": ["n1", 2] })),
        "without"
    );
    assert_eq!(
        invalid("Acquire", json!({ "name": "a", "mode": "x" })),
        "mode"
    );
    assert_eq!(
        invalid("SetValue", json!({ "name": "a", "value": "-" })),
        "value"
    );
    assert_eq!(invalid("Cordon", json!([])), "parameters");
}

#[test]
fn released_reasons_remain() {
    let mut codes: Vec<&str> = Reason::ALL.iter().map(|r| r.code()).collect();
    codes.extend(variants::<unum_state::Refusal>().iter().map(|r| r.code()));
    codes.extend(
        variants::<unum_state::lock::Refusal>()
            .iter()
            .map(|r| r.code()),
    );
    codes.extend(
        variants::<unum_state::kv::Refusal>()
            .iter()
            .map(|r| r.code()),
    );
    codes.extend(
        variants::<unum_state::accounts::Refusal>()
            .iter()
            .map(|r| r.code()),
    );
    keeps_released("reason", codes.into_iter().map(str::to_owned));
}
