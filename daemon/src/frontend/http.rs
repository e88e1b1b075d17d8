// SPDX-License-Identifier: MIT OR Apache-2.0

//! HTTP for monitoring: `/metrics` for Prometheus, `/healthz` and `/readyz`. Listens on loopback unless the
//! configuration names another address. It reveals nothing that `ssictl` does not show to every user.

mod load;
mod places;
mod pods;
mod volumes;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::timeout;
use unum_api::check::Kernel;
use unum_state::State;

use self::load::Loaded;
use self::places::Places;
use crate::cluster::Cluster;
use crate::cluster::lifecycle::Lifecycle;
use crate::transport::network::accepted;
use crate::transport::peer_table::Entry;

/// Longest wait for a request. The whole connection may take twice as long.
const REQUEST_IN: Duration = Duration::from_secs(10);
/// A module that has not answered by then counts as failed.
const MODULE_IN: Duration = Duration::from_secs(5);
/// Longest request line and headers.
const MAX_HEAD_BYTES: usize = 16 * 1024;
/// The text format of OpenMetrics, which Prometheus asks for.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; charset=utf-8";
/// Counters of the module that can also decrease. They are exported as gauges.
const LEVELS: [&str; 3] = ["deputies", "guests", "tasks_inside"];

/// Serves `addr` for as long as the daemon runs. If another program uses the port, this function retries and the rest
/// of the daemon keeps working.
pub async fn listen(addr: SocketAddr, lifecycle: Arc<Lifecycle>) {
    serve(super::bind(addr, "metrics").await, lifecycle).await;
}

async fn serve(listener: TcpListener, lifecycle: Arc<Lifecycle>) {
    let places = Arc::new(Places::default());
    loop {
        let Some((stream, _)) = accepted(listener.accept().await).await else {
            continue;
        };
        let lifecycle = Arc::clone(&lifecycle);
        let own = Arc::clone(&places);
        places.take(async move {
            // A client that takes longer is disconnected.
            let served = connection(stream, lifecycle, || own.has_asked());
            if let Ok(Err(e)) = timeout(REQUEST_IN * 2, served).await {
                tracing::debug!("a connection for metrics ended: {e}");
            }
            own.leave();
        });
    }
}

/// Serves one connection until it ends. Calls `asked` when the request has arrived.
pub(crate) async fn connection<S>(
    stream: S,
    lifecycle: Arc<Lifecycle>,
    asked: impl Fn(),
) -> hyper::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let service = service_fn(|request: Request<Incoming>| {
        asked();
        let lifecycle = Arc::clone(&lifecycle);
        async move { Ok::<_, Infallible>(answer(&request, &lifecycle).await) }
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_IN)
        .max_buf_size(MAX_HEAD_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

fn response(status: StatusCode, kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

async fn answer(request: &Request<Incoming>, lifecycle: &Lifecycle) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let text = "only GET and HEAD\n".to_owned();
        let mut refused = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN, text);
        let allowed = HeaderValue::from_static("GET, HEAD");
        refused.headers_mut().insert(ALLOW, allowed);
        return refused;
    }
    let verdict = |result: Result<(), String>| match result {
        Ok(()) => response(StatusCode::OK, PLAIN, "ok\n".to_owned()),
        Err(why) => response(StatusCode::SERVICE_UNAVAILABLE, PLAIN, format!("{why}\n")),
    };
    let cluster = lifecycle.cluster().map_err(|f| f.to_string());
    match request.uri().path() {
        "/metrics" => {
            let text = match &cluster {
                Ok(c) => {
                    let state = c.node.membership().map(|c| c.state()).unwrap_or_default();
                    let (moved, placed) = c.balancer.counts();
                    let more = [
                        ("balance_on", c.balancer.policy().is_some().into()),
                        ("balance_moved", moved),
                        ("balance_placed", placed),
                    ];
                    let stats = stats(c)
                        .await
                        .map(|all| [&all[..], &more].concat())
                        .unwrap_or_default();
                    let kernel = timeout(MODULE_IN, c.node.kernel()).await;
                    encoded(
                        &c.node.peer_table().entries(),
                        &state,
                        &stats,
                        Loaded::now(Some(c)),
                        kernel.ok().and_then(Result::ok),
                        c.pods.metrics().await,
                    )
                }
                Err(_) => encoded(
                    &[],
                    &State::default(),
                    &[],
                    Loaded::now(None),
                    None,
                    Vec::new(),
                ),
            };
            match text {
                Ok(text) => response(StatusCode::OK, OPEN_METRICS, text),
                Err(e) => response(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, format!("{e}\n")),
            }
        }
        // A machine that is in no cluster is healthy.
        "/healthz" => verdict(match &cluster {
            Ok(c) => stats(c).await.map(drop),
            Err(_) if lifecycle.is_node() => {
                Err("this machine is a node, but could not start as one".to_owned())
            }
            Err(_) => Ok(()),
        }),
        "/readyz" => verdict(match &cluster {
            Ok(c) => stats(c).await.and_then(|_| has_majority(c)),
            Err(why) => Err(why.clone()),
        }),
        _ => {
            let text = "there are /metrics, /healthz and /readyz\n".to_owned();
            response(StatusCode::NOT_FOUND, PLAIN, text)
        }
    }
}

/// The counters of the module.
async fn stats(cluster: &Cluster) -> Result<Vec<(&'static str, u64)>, String> {
    match timeout(MODULE_IN, cluster.node.module.stats()).await {
        Ok(Ok(stats)) => Ok(stats),
        Ok(Err(e)) => Err(format!("error of the module: {e}")),
        Err(_) => Err("the module does not answer".to_owned()),
    }
}

/// Checks that this node has contact with a majority of the voters.
fn has_majority(cluster: &Cluster) -> Result<(), String> {
    let membership = cluster.node.membership().map_err(|f| f.to_string())?;
    if membership.status().has_majority {
        Ok(())
    } else {
        Err("this node has no contact with a quorum".to_owned())
    }
}

/// Describes a counter of the module, see [`ssi::proto::uapi::STATS`].
fn module_help(name: &str) -> &str {
    match name {
        "deputies" => "Processes of this node that run on other nodes",
        "guests" => "Processes of other nodes that run on this node",
        "migrations_out" => "Successful migrations from this node",
        "migrations_in" => "Successful migrations to this node",
        "migrations_failed" => "Failed migrations from this node",
        "pages_requested" => "Memory pages requested from other nodes",
        "pages_pushed" => "Memory pages sent without a request",
        "pages_received" => "Memory pages received",
        "forwarded_operations" => "File operations served here for guests on other nodes",
        "frames_sent" => "Frames sent over links, including acknowledgements",
        "frames_received" => "Frames received over links, including acknowledgements",
        "tasks_inside" => "Threads that are running code of the module",
        "links_renewed" => "Links that were replaced while they still worked",
        "balance_on" => "1 if jobs move by themselves, else 0",
        "balance_moved" => "Running jobs that balancing has moved away from this node",
        "balance_placed" => "New jobs of this node that have started on others",
        other => other,
    }
}

fn register_kernel(registry: &mut Registry, kernel: &Kernel) {
    let mut add = |name: &str, help: &str, is: bool| {
        let gauge: Gauge = Gauge::default();
        gauge.set(is.into());
        registry.register(name, format!("1 if {help}, else 0"), gauge);
    };
    add(
        "kernel_outdated",
        "a newer kernel is installed than this node runs",
        kernel.outdated,
    );
    add(
        "reboot_required",
        "this node needs a reboot",
        kernel.needs_reboot.is_some(),
    );
    add(
        "next_kernel_unusable",
        "the kernel that boots next will not load the module",
        kernel.obstacle.is_some(),
    );
}

/// All metrics, in the text format of OpenMetrics.
fn encoded(
    entries: &[Entry],
    state: &State,
    stats: &[(&'static str, u64)],
    loaded: Loaded,
    kernel: Option<Kernel>,
    of_pods: Vec<unum_api::pods::Metric>,
) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::with_prefix("unum");
    registry.register_collector(Box::new(loaded));
    volumes::register(&mut registry, state);
    registry.register_collector(Box::new(pods::OfPods(of_pods)));
    if let Some(kernel) = kernel {
        register_kernel(&mut registry, &kernel);
    }
    let build: Family<Vec<(&str, &str)>, Gauge> = Family::default();
    build
        .get_or_create(&vec![("version", env!("CARGO_PKG_VERSION"))])
        .set(1);
    registry.register(
        "build_info",
        "Always 1. The label is the version of the daemon",
        build,
    );

    let up: Family<Vec<(&str, String)>, Gauge> = Family::default();
    for entry in entries.iter().filter(|e| e.peer.is_some()) {
        up.get_or_create(&vec![("peer", entry.node.id.to_string())])
            .set((entry.state_name() == "up").into());
    }
    let help = "1 if this node has contact with the peer and all links to it are ready, else 0";
    registry.register("peer_up", help, up);
    let accusers: Family<Vec<(&str, String)>, Gauge> = Family::default();
    let quarantined: Family<Vec<(&str, String)>, Gauge> = Family::default();
    let ends: Family<Vec<(&str, String)>, Gauge> = Family::default();
    for (node, member) in &state.nodes {
        let labels = vec![("node", node.to_string())];
        if let Some(ms) = state.ends_ms.get(&member.fingerprint) {
            let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
            ends.get_or_create(&labels).set(seconds);
        }
        let count = i64::try_from(member.misbehaviour.accusers.len()).unwrap_or(i64::MAX);
        accusers.get_or_create(&labels).set(count);
        quarantined
            .get_or_create(&labels)
            .set(member.misbehaviour.quarantined.into());
    }
    let help = "Number of nodes that accuse the node of misbehaviour";
    registry.register("node_accusers", help, accusers);
    let help = "1 if the node is quarantined because most other nodes accuse it, else 0";
    registry.register("node_quarantined", help, quarantined);
    let help = "Time at which the certificate of the node expires, in seconds since 1970";
    registry.register("node_certificate_end_seconds", help, ends);
    registry.register("module_up", "1 if the kernel module answers, else 0", {
        let gauge: Gauge = Gauge::default();
        gauge.set((!stats.is_empty()).into());
        gauge
    });
    for (name, value) in stats {
        let help = module_help(name);
        if LEVELS.contains(name) || *name == "balance_on" {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(*value).unwrap_or(i64::MAX));
            registry.register(*name, help, gauge);
        } else {
            let counter: Counter = Counter::default();
            counter.inc_by(*value);
            registry.register(*name, help, counter);
        }
    }
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::peer::task::Waiting;
    use ssi::proto::id::NodeId;
    use unum_state::node::Node;

    fn entry(id: u16, own: bool) -> Entry {
        let node = Node {
            id: NodeId::new(id).unwrap(),
            name: format!("node{id}"),
            addr: ([10, 0, 0, 1], id).into(),
        };
        let peer = (!own).then(|| Waiting::new(node.clone()).handle());
        Entry { node, peer }
    }

    #[test]
    fn counters_rise_and_levels_have_no_total() {
        let entries = [entry(1, true), entry(2, false)];
        let none = State::default();
        let text = encoded(
            &entries,
            &none,
            &[("guests", 3), ("pages_pushed", 7)],
            Loaded::default(),
            None,
            Vec::new(),
        )
        .unwrap();
        for line in [
            "unum_peer_up{peer=\"n2\"} 0",
            "unum_guests 3",
            "unum_pages_pushed_total 7",
            "unum_module_up 1",
            "# EOF",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}: {text}");
        }
        let silent = encoded(&entries, &none, &[], Loaded::default(), None, Vec::new()).unwrap();
        assert!(silent.contains("unum_module_up 0\n"), "{silent}");
    }

    #[test]
    fn node_metrics_show_the_replicated_state() {
        let mut state = unum_state::testing::of_nodes(2);
        let member = state.nodes.get_mut(&NodeId::new(2).unwrap()).unwrap();
        member.misbehaviour.quarantined = true;
        let fingerprint = member.fingerprint;
        state.ends_ms.insert(fingerprint, 1_700_000_000_999);
        let text = encoded(&[], &state, &[], Loaded::default(), None, Vec::new()).unwrap();
        for line in [
            "unum_node_accusers{node=\"n2\"} 0",
            "unum_node_quarantined{node=\"n1\"} 0",
            "unum_node_quarantined{node=\"n2\"} 1",
            "unum_node_certificate_end_seconds{node=\"n2\"} 1700000000",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}: {text}");
        }
        // Nothing is exported for a certificate whose end is unknown.
        let unknown = "unum_node_certificate_end_seconds{node=\"n1\"}";
        assert!(!text.contains(unknown), "{text}");
    }

    /// All metrics that a node can have.
    fn everything() -> String {
        let mut state = unum_state::testing::of_nodes(2);
        for member in state.nodes.values() {
            state.ends_ms.insert(member.fingerprint, 1);
        }
        let stats = ssi::proto::uapi::STATS.map(|name| (name, 1));
        let entries = [entry(1, true), entry(2, false)];
        encoded(
            &entries,
            &state,
            &stats,
            load::tests::measured(),
            Some(Kernel::default()),
            Vec::new(),
        )
        .unwrap()
    }

    #[test]
    fn released_metrics_remain() {
        let text = everything();
        // The type of each metric, and its samples with the names of their labels.
        let lines = text
            .lines()
            .filter_map(|line| match line.strip_prefix("# ") {
                Some(comment) => comment.strip_prefix("TYPE ").map(str::to_owned),
                None => {
                    let name = line.rsplit_once(' ')?.0;
                    Some(name.split('"').step_by(2).collect())
                }
            });
        unum_api::testing::keeps_released("metric", lines);
    }

    #[test]
    fn the_dashboard_shows_metrics_that_exist_at_any_interval() {
        let dashboard = include_str!("../../../packaging/grafana.json");
        let text = everything();
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let names = dashboard.split(|c| !is_name(c));
        for name in names.filter(|name| name.starts_with("unum_")) {
            let start = format!("\n{name}");
            assert!(text.contains(&start), "{name}");
        }
        // Grafana takes four times the interval of the measurements, so that there are at least two in the range.
        let expressions = dashboard.lines().filter(|line| line.contains("\"expr\""));
        let mut ranges = expressions.flat_map(|line| line.split('[').skip(1));
        assert!(ranges.all(|range| range.starts_with("$__rate_interval]")));
    }

    #[test]
    fn the_levels_are_counters_of_the_module() {
        for name in LEVELS {
            assert!(ssi::proto::uapi::STATS.contains(&name), "{name}");
        }
    }
}
