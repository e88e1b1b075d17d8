// SPDX-License-Identifier: MIT OR Apache-2.0

//! The initial corpus: real messages and files, and some messages that no correct node sends.

mod commands;
mod nodes;
mod texts;
mod wire;

use serde_json::json;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;
use unum_raft::{Consensus, Timing};
use unum_state::facts::Facts;
use unum_state::{Command, Format, Unique};

use super::super::{authority, credentials, node, tls};
use crate::base::release::OwnRelease;
use crate::fuzzing::local_state;
use crate::pki::{self, Token};
use crate::transport::messages::accounts::{Account, Owner};
use crate::transport::messages::membership::{Admit, Admitted, Certified, Hello, RaftPart};
use crate::transport::messages::{
    self, Answer, Body, Call, Envelope, Failed, File, Heartbeat, Look, Migrate, Mount, Preface,
    Prepare, Purpose, Relink, Reply, Request, Seen, SeenNode, Session,
};

type Seed = (&'static str, &'static str, Vec<u8>);

pub(super) fn all() -> Vec<Seed> {
    let mut all = Vec::new();
    all.extend(messages());
    all.extend(pki());
    all.extend(commands::all());
    all.extend(nodes::raft());
    all.extend(nodes::netlink());
    all.extend(wire::all());
    all.extend(tls());
    all.extend(texts::all());
    all.extend(files());
    all
}

fn facts() -> Facts {
    Facts {
        kernel: "7.3.4+deb13-amd64 #1 SMP".to_owned(),
        wire: 3,
        features: ["avx2", "sse4_2"].map(str::to_owned).into(),
        xfeatures: 7,
        dead_after_ms: 5_000,
    }
}

fn token() -> Token {
    let text = "abcdef.abcdefghijklmnopqrstuvwxyz";
    text.parse().unwrap()
}

fn framed(messages: &[Envelope]) -> Vec<u8> {
    let mut out = Vec::new();
    messages
        .iter()
        .for_each(|m| messages::encode(m, &mut out).unwrap());
    out
}

fn messages() -> Vec<Seed> {
    let call = |request| {
        Envelope::from(Body::Call(Call {
            id: 7,
            request: Some(request),
        }))
    };
    let reply = |answer| {
        Envelope::from(Body::Reply(Reply {
            id: 7,
            answer: Some(answer),
        }))
    };
    let one = |m: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        m(&mut out);
        out
    };
    let preface = Preface {
        version: OwnRelease::PRESENT.versions.oldest,
        node: 2,
        purpose: Purpose::Control.into(),
        instance: 5,
        serial: 6,
        facts: Some((&facts()).into()),
        ..Preface::default()
    };
    let admit = Admit {
        application: Vec::new(),
        token: token().reveal(),
        request: pki::request().unwrap().1,
        name: "two".to_owned(),
        addr: "10.0.0.2:7400".to_owned(),
        facts: Some((&facts()).into()),
        format: Format::NEWEST.number(),
    };
    let admitted = Admitted {
        plan: Vec::new(),
        node: 2,
        since: 2,
        cluster: Unique(7).to_string(),
        certified: Some(Certified {
            certificate: "certificate".to_owned(),
            authorities: authority().1.clone(),
        }),
        members: Vec::new(),
    };
    let account = |id, name: &str| Account {
        id,
        name: name.to_owned(),
        is_for_people: true,
    };
    let owner = Owner {
        uids: vec![1000; 4],
        gids: vec![1000; 4],
        groups: vec![27, 1000],
        users: vec![account(1000, "user")],
        group_names: vec![account(27, "sudo"), account(1000, "user")],
    };
    let prepare = Prepare {
        token: 9,
        pid: 4711,
        home: 1,
        comm: "python3".to_owned(),
        files: vec![File {
            path: b"/usr/bin/python3".to_vec(),
            sha256: vec![1; 32],
            size: 5_000_000,
            ..Default::default()
        }],
        dirs: vec![b"/root".to_vec()],
        monotonic_ns: 1,
        boottime_ns: 2,
        series: 0x703,
        uids: vec![1000; 4],
        fsuid: 1000,
        fsgid: 1000,
        groups: vec![27, 1000],
        owner: Some(Box::new(owner)),
        address: None,
        needs: Some(Box::default()),
        companions: vec![Default::default()],
        mounts: vec![Mount {
            path: b"/home".to_vec(),
            fs_type: "nfs4".to_owned(),
            source: b"server:/home".to_vec(),
            root: b"/".to_vec(),
            ino: 2,
        }],
        session: Some(Box::new(Session {
            bindings: Vec::new(),
            common_shm: false,
            kernel_threads: true,
            ..Session::default()
        })),
    };
    let seen = Seen {
        nodes: vec![SeenNode {
            node: 3,
            state: "alive".to_owned(),
        }],
        accounts: None,
        realtime_ns: 17,
    };
    let migrate = Migrate {
        birth: None,
        pid: 4711,
        to: 2,
        uid: 1000,
        forwards_left: 2,
        wait: true,
        is_admin: false,
        leave_children: true,
    };
    let failures = [
        Failure::refused(Reason::FileKind, "socket"),
        Failure::declined("node-alive", "n2 is up"),
        Failure::Unavailable("n2 does not answer".to_owned()),
        Failure::NoNode("n9".to_owned()),
    ];
    let failed: Vec<Envelope> = failures
        .iter()
        .map(|f| reply(Answer::Failed(Failed::from(f))))
        .collect();
    let hello = Hello {
        version: OwnRelease::PRESENT.versions.oldest,
        realtime_ns: 17,
        newest: OwnRelease::PRESENT.versions.newest,
        format: 3,
    };
    let envelopes = [
        Body::Heartbeat(Heartbeat {}).into(),
        Body::Relink(Relink {
            class: 1,
            serial: 900,
        })
        .into(),
        call(Request::Prepare(prepare)),
        call(Request::Migrate(migrate)),
        call(Request::Look(Look::default())),
        reply(Answer::Seen(seen)),
    ];
    let raft = Request::Raft(RaftPart {
        bytes: b"\"read-index\"".to_vec(),
        is_last: true,
        ..RaftPart::default()
    });
    vec![
        ("message", "control", framed(&envelopes)),
        ("message", "failures", framed(&failed)),
        (
            "message",
            "agree",
            framed(&[call(raft), call(Request::Admit(admit.clone()))]),
        ),
        (
            "message",
            "admitted",
            framed(&[reply(Answer::Admitted(admitted))]),
        ),
        (
            "message",
            "preface",
            one(&|out| messages::encode(&preface, out).unwrap()),
        ),
        (
            "message",
            "hello",
            one(&|out| messages::encode(&hello, out).unwrap()),
        ),
        (
            "message",
            "admit",
            one(&|out| messages::encode(&admit, out).unwrap()),
        ),
        (
            "join",
            "conversation",
            one(&|out| {
                messages::encode(&hello, out).unwrap();
                messages::encode(&admit, out).unwrap();
            }),
        ),
        ("join", "other-version", framed(&envelopes[..2])),
    ]
}

fn pki() -> Vec<Seed> {
    let (_, request) = pki::request().unwrap();
    let (_, ca_pem) = authority();
    let credentials = credentials(3);
    let der = pki::certificate::from_pem(ca_pem).unwrap().to_vec();
    let hash = pki::ca_hash(ca_pem).unwrap().to_string();
    vec![
        ("pki", "request", request),
        ("pki", "authority", der),
        ("pki", "authority-pem", ca_pem.clone().into_bytes()),
        ("pki", "node-pem", credentials.node.into_bytes()),
        ("pki", "token", token().reveal().into_bytes()),
        ("pki", "hash", hash.into_bytes()),
    ]
}

fn lines<T: serde::Serialize>(values: &[T]) -> Vec<u8> {
    let lines: Vec<Vec<u8>> = values
        .iter()
        .map(|v| serde_json::to_vec(v).unwrap())
        .collect();
    lines.join(&b'\n')
}

fn tls() -> Vec<Seed> {
    let (mut client, mut server) = (tls::connecting(), tls::accepting());
    client.advance().unwrap();
    let hello = std::mem::take(&mut client.outgoing);
    server.incoming.extend_from_slice(&hello);
    server.advance().unwrap();
    let behind = |how: u8, bytes: &[u8]| [&[how], bytes].concat();
    vec![
        ("tls", "hello", behind(0, &hello)),
        ("tls", "answer", behind(1, &server.outgoing)),
        ("tls", "shaken", behind(2, &[])),
        ("tls", "finish", behind(2, &[0, 0, 0, 0, 9, 1])),
        ("tls", "certificate", behind(3, &[4, 200, 1])),
    ]
}

fn files() -> Vec<Seed> {
    let behind = |digit: u8, bytes: &[u8]| [&[digit], bytes].concat();
    let text = |value: serde_json::Value| serde_json::to_vec_pretty(&value).unwrap();
    let credentials = credentials(2);
    let attempt = json!({
        "ca_hash": pki::ca_hash(&credentials.ca).unwrap().to_string(),
        "key": "key", "request": "AQI=",
    });
    let local_node = serde_json::to_value(local_state::local_node()).unwrap();
    let events = lines(&[
        json!({"time": "2026-01-01T00:00:00Z", "node": 1, "event": "started", "version": "0.1.0"}),
        json!({"time": "2026-01-01T00:00:01Z", "node": 1, "event": "stopped"}),
    ]);
    let mut chain = Vec::new();
    let head = unum_api::audit::chain::Head::default();
    unum_api::audit::chain::seal(head, &json!({"event": "stopped"}), &mut chain).unwrap();
    let (log, snapshot) = raft_files();
    vec![
        (
            "local_state",
            "local_state",
            behind(b'0', &text(local_node)),
        ),
        ("local_state", "join", behind(b'1', &text(attempt))),
        ("local_state", "ca", behind(b'2', credentials.ca.as_bytes())),
        (
            "local_state",
            "node",
            behind(b'3', credentials.node.as_bytes()),
        ),
        ("local_state", "seal", behind(b'4', &[7; 32])),
        ("audit", "events", [b"+\0".as_slice(), &events].concat()),
        ("audit", "cut", [b"+\x09".as_slice(), &events].concat()),
        ("audit", "file", chain),
        ("log", "log", behind(b'l', &log)),
        ("log", "snapshot", behind(b's', &snapshot)),
        (
            "log",
            "records",
            [b"l+\0".as_slice(), &records(&log)].concat(),
        ),
        (
            "log",
            "cut",
            [b"l+\x20".as_slice(), &records(&log)].concat(),
        ),
        (
            "log",
            "state",
            [b"s+\0".as_slice(), &records(&snapshot)].concat(),
        ),
    ]
}

/// The log and the snapshot of a node that has founded a cluster.
fn raft_files() -> (Vec<u8>, Vec<u8>) {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    let timing = Timing {
        snapshot_entries: 8,
        ..Timing::default()
    };
    runtime.block_on(async {
        let transport = std::sync::Arc::new(super::super::raft::Cut);
        unum_raft::begin(dir.path(), node(1)).unwrap();
        let consensus = Consensus::open(dir.path(), node(1), transport, timing)
            .await
            .unwrap();
        consensus.found().await.unwrap();
        for command in commands::life_of_a_cluster() {
            consensus.propose(command).await.unwrap();
        }
        while !dir.path().join("snapshot").exists() {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        consensus
            .propose(Command::Uncordon { node: node(2) })
            .await
            .unwrap();
        consensus.stop().await;
    });
    let read = |name| std::fs::read(dir.path().join(name)).unwrap();
    (read("log"), read("snapshot"))
}

/// The JSON of the records in a file, one record per line.
fn records(file: &[u8]) -> Vec<u8> {
    let mut rest = &file[8..];
    let mut lines = Vec::new();
    while let Some((length, _)) = rest.split_first_chunk::<4>() {
        let end = 12 + usize::try_from(u32::from_le_bytes(*length)).unwrap();
        lines.push(rest[12..end].to_vec());
        rest = &rest[end..];
    }
    lines.join(&b'\n')
}
