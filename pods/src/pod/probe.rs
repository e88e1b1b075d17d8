// SPDX-License-Identifier: MIT OR Apache-2.0

//! Probes. podman has none for readiness, and needs curl in the image for the others.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Container, ExecAction, GRPCAction, HTTPGetAction, Probe};
use rustix::process::{Pid, Signal, kill_process};

use super::order::Order;
use crate::machine;
use crate::manifest::template;

/// So much of an answer is read, because servers complain of a client that does not.
const READ_BYTES: u64 = 64 << 10;
/// Added to the time of a command, for podman or curl itself.
const START_TAKES: Duration = Duration::from_secs(10);

/// A message of gRPC: its length, and a `HealthCheckResponse` with the status `SERVING`.
const SERVING: &str = "\0\0\0\0\x02\x08\x01";

/// The node's curl speaks TLS and HTTP/2 for probes. Without it, a sound container would be taken for dead.
pub fn must_have_curl(order: &Order) -> Result<()> {
    let mut all = order
        .revision
        .template
        .spec
        .containers
        .iter()
        .flat_map(template::probes);
    ensure!(
        Path::new("/usr/bin/curl").exists()
            || all.all(|(_, one)| one.grpc.is_none()
                && one.http_get.iter().all(|get| get.scheme.is_none())),
        "its probes need curl: run `apt install curl` on {}",
        order.node_name
    );
    Ok(())
}

fn curl(limit: Duration, words: &[&str], input: &str) -> Result<String> {
    let time = limit.as_secs().to_string();
    let usual = [
        "curl",
        "--disable",
        "--silent",
        "--show-error",
        "--globoff",
        "--noproxy",
        "*",
        "--max-time",
        &time,
    ];
    machine::feed(
        (limit + START_TAKES).as_secs(),
        &[&usual, words].concat(),
        input,
    )
}

pub struct Target<'a> {
    /// In podman.
    pub name: String,
    pub container: &'a Container,
    pub ip: Ipv4Addr,
}

impl Target<'_> {
    pub fn connect(&self, port: Option<u16>, limit: Duration) -> Result<TcpStream> {
        let port = port.context("no such port")?;
        TcpStream::connect_timeout(&(self.ip, port).into(), limit)
            .with_context(|| format!("port {port}"))
    }

    pub fn exec(&self, action: &ExecAction, limit: Duration) -> Result<()> {
        let (mark, begun) = (format!("UNUM_EXEC={}", fastrand::u64(..)), Instant::now());
        let words = [
            "podman",
            "--events-backend=none",
            "exec",
            "--env",
            &mark,
            &self.name,
        ]
        .into_iter()
        .chain(action.command.iter().flatten().map(String::as_str));
        // Every user may see why a probe fails, so what the command has printed is left out.
        machine::run((limit + START_TAKES).as_secs(), &Vec::from_iter(words))
            .inspect_err(|_| {
                if begun.elapsed() >= limit {
                    kill_marked(&mark)
                }
            })
            .map(drop)
            .ok()
            .context("its command fails, or takes too long")
    }

    /// Calls the standard health service of gRPC.
    fn call(&self, action: &GRPCAction, limit: Duration) -> Result<()> {
        let name = action.service.as_deref().unwrap_or_default();
        let [inner, outer] =
            [name.len(), name.len() + 2].map(|bytes| char::from(u8::try_from(bytes).unwrap_or(0)));
        let url = format!(
            "http://{}:{}/grpc.health.v1.Health/Check",
            self.ip, action.port
        );
        let options = "--http2-prior-knowledge --max-filesize 65536 --dump-header - --data-binary @- -H content-type:application/grpc -H te:trailers";
        let words = Vec::from_iter(options.split(' ').chain([&*url]));
        let said = curl(limit, &words, &format!("\0\0\0\0{outer}\n{inner}{name}"))?;
        let status = said
            .split_once("grpc-status: ")
            .and_then(|parts| parts.1.lines().next()?.parse::<u8>().ok());
        let status = status.context("the answer is not of gRPC")?;
        ensure!(status == 0, "gRPC answers with the error {status}");
        ensure!(said.contains(SERVING), "it is not SERVING");
        Ok(())
    }

    fn get(&self, action: &HTTPGetAction, limit: Duration) -> Result<()> {
        let port = template::port(self.container, &action.port);
        let (path, host) = (
            action.path.as_deref().unwrap_or_default(),
            format!("{}:{}", self.ip, port.unwrap_or(0)),
        );
        let path = path.strip_prefix('/').unwrap_or(path);
        let own = Vec::from_iter(
            action
                .http_headers
                .iter()
                .flatten()
                .map(|header| (&*header.name, &*header.value)),
        );
        let usual = [
            ("Host", &*host),
            ("User-Agent", "kube-probe/unum"),
            ("Accept", "*/*"),
            ("Connection", "close"),
        ];
        let all = usual
            .iter()
            .filter(|one| own.iter().all(|own| !own.0.eq_ignore_ascii_case(one.0)))
            .chain(&own);
        let headers = String::from_iter(all.map(|(name, value)| format!("{name}: {value}\r\n")));
        if action.scheme.is_some() {
            // As in Kubernetes, the certificate is not checked.
            let (url, options) = (
                format!("https://{host}/{path}"),
                "--insecure --http1.1 --path-as-is -H @- -o /dev/null -w %{http_code}",
            );
            let code = curl(
                limit,
                &Vec::from_iter(options.split(' ').chain([&*url])),
                &headers.replace('\r', ""),
            )?;
            ensure!(code.starts_with(['2', '3']), "the answer is {code}");
            return Ok(());
        }
        let mut stream = self.connect(port, limit)?;
        stream.set_write_timeout(Some(limit))?;
        stream.write_all(format!("GET /{path} HTTP/1.1\r\n{headers}\r\n").as_bytes())?;
        let (mut answer, mut head) = (Until(stream, Instant::now() + limit), *b"HTTP/1.1 200");
        answer
            .read_exact(&mut head)
            .ok()
            .context("no answer in time")?;
        drop(io::copy(&mut answer.take(READ_BYTES), &mut io::sink()));
        ensure!(
            head.starts_with(b"HTTP/") && matches!(head[9], b'2' | b'3'),
            "the answer is {}",
            head.escape_ascii()
        );
        Ok(())
    }
}

/// A command outlives the podman that has started it.
fn kill_marked(variable: &str) {
    for pid in machine::names_in("/proc").filter_map(|name| Pid::from_raw(name.parse().ok()?)) {
        let has = |file, text| {
            fs::read(format!("/proc/{pid}/{file}"))
                .is_ok_and(|all| String::from_utf8_lossy(&all).contains(text))
        };
        if has("cgroup", "/machine-libpod_pod_") && has("environ", variable) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

struct Until(TcpStream, Instant);

impl Read for Until {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0
            .set_read_timeout(Some(self.1.saturating_duration_since(Instant::now())))?;
        self.0.read(to)
    }
}

fn number(said: Option<i32>, otherwise: u64) -> u64 {
    said.filter(|number| *number > 0)
        .map_or(otherwise, |number| number.unsigned_abs().into())
}

/// A probe during one run of its container.
pub struct Prober<'a> {
    probe: &'a Probe,
    due: Instant,
    /// The last result, and how often it has come in a row.
    run: (bool, u64),
    /// The last result that has reached its threshold.
    pub verdict: Option<Result<(), String>>,
}

impl<'a> Prober<'a> {
    pub fn new(probe: &'a Probe) -> Self {
        Self {
            probe,
            due: Instant::now() + Duration::from_secs(number(probe.initial_delay_seconds, 0)),
            run: (false, 0),
            verdict: None,
        }
    }

    pub fn try_if_due(&mut self, target: &Target) {
        let (probe, limit) = (
            self.probe,
            Duration::from_secs(number(self.probe.timeout_seconds, 1)),
        );
        if Instant::now() < self.due {
            return;
        }
        let result = match (&probe.exec, &probe.http_get, &probe.grpc) {
            (Some(action), ..) => target.exec(action, limit),
            (_, Some(action), _) => target.get(action, limit),
            (.., Some(action)) => target.call(action, limit),
            _ => target
                .connect(
                    probe
                        .tcp_socket
                        .as_ref()
                        .and_then(|to| template::port(target.container, &to.port)),
                    limit,
                )
                .map(drop),
        };
        self.due = Instant::now() + Duration::from_secs(number(probe.period_seconds, 10));
        self.run = (
            result.is_ok(),
            if self.run.0 == result.is_ok() {
                self.run.1 + 1
            } else {
                1
            },
        );
        if self.run.1
            >= if result.is_ok() {
                number(probe.success_threshold, 1)
            } else {
                number(probe.failure_threshold, 3)
            }
        {
            self.verdict = Some(result.map_err(|e| format!("{e:#}")));
        }
    }
}
