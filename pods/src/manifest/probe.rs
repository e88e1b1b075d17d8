// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks the probes of a container.

use k8s_openapi::api::core::v1::{Container, Probe};

use super::template::{Template, how_many, port, probes};
use super::{Checked, demand, each, names};

/// Of the name that a probe by gRPC asks for. So each length in its request takes one byte.
const MAX_SERVICE_BYTES: usize = 120;

pub(super) fn check(template: &Template) -> Checked {
    for (path, container) in template.all_containers() {
        for (field, probe) in probes(container) {
            check_one(container, probe).map_err(|f| f.under(format!("{path}.{field}")))?;
        }
    }
    Ok(())
}

fn check_one(container: &Container, probe: &Probe) -> Checked {
    demand(
        how_many([
            probe.exec.is_some(),
            probe.grpc.is_some(),
            probe.http_get.is_some(),
            probe.tcp_socket.is_some(),
        ]) == 1,
        "",
        "needs one of exec, grpc, httpGet and tcpSocket",
    )?;
    let numbers = [
        probe.failure_threshold,
        probe.initial_delay_seconds,
        probe.period_seconds,
        probe.success_threshold,
        probe.timeout_seconds,
    ];
    demand(
        numbers.iter().flatten().all(|number| *number >= 0),
        "",
        "has a negative number",
    )?;
    let unknown = "must be a number from 1 to 65535, or the name of a port of this container";
    demand(
        probe
            .tcp_socket
            .iter()
            .all(|to| port(container, &to.port).is_some()),
        "tcpSocket.port",
        unknown,
    )?;
    if let Some(call) = &probe.grpc {
        names::port(call.port, "grpc.port")?;
        demand(
            call.service
                .iter()
                .all(|name| name.len() <= MAX_SERVICE_BYTES),
            "grpc.service",
            format!("has more than {MAX_SERVICE_BYTES} bytes"),
        )?;
    }
    let Some(get) = &probe.http_get else {
        return Ok(());
    };
    demand(
        port(container, &get.port).is_some(),
        "httpGet.port",
        unknown,
    )?;
    demand(
        get.path
            .iter()
            .flat_map(|path| path.chars())
            .all(|c| c.is_ascii_graphic()),
        "httpGet.path",
        "write blanks and other special characters as in a URL",
    )?;
    each("httpGet.httpHeaders", &get.http_headers, |header| {
        let is_name = !header.name.is_empty()
            && header
                .name
                .chars()
                .all(|c| c.is_ascii_graphic() && c != ':');
        demand(
            is_name && !header.value.contains(char::is_control),
            "",
            "is no header of HTTP",
        )
    })
}
