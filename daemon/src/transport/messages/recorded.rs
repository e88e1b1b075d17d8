// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages that earlier releases sent. **If a test in this file fails, do not change the recording:** nodes of that
//! release would no longer understand this one, or be misunderstood. Give the change a new field, or a new request that
//! only newer nodes get.
//!
//! `recorded/` has a file for each version of the protocol. Each line has the type of a message and its bytes.

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use prost::Message;

use super::load::{Anomaly, Load, Measure};
use super::membership::*;
use super::*;
use crate::base::release::OwnRelease;

fn dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/transport/messages/recorded")
}

/// Reads a message and writes it again.
fn again<M: Message + Default>(bytes: &[u8]) -> Vec<u8> {
    M::decode(bytes).unwrap().encode_to_vec()
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.map(byte).collect()
}

#[test]
fn recorded_messages_are_read_and_written_as_before() {
    let mut messages = 0;
    for entry in fs::read_dir(dir()).unwrap() {
        let path = entry.unwrap().path();
        for line in fs::read_to_string(&path).unwrap().lines() {
            let (kind, hex) = line.split_once(' ').unwrap();
            let recorded = bytes(hex);
            let now = match kind {
                "preface" => again::<Preface>(&recorded),
                "hello" => again::<Hello>(&recorded),
                "admit" => again::<Admit>(&recorded),
                "envelope" => again::<Envelope>(&recorded),
                _ => panic!("{}: {line}", path.display()),
            };
            assert_eq!(now, recorded, "{}: {line}", path.display());
            if kind == "envelope" {
                let envelope = Envelope::decode(&*recorded).unwrap();
                match envelope.body.unwrap() {
                    Body::Call(call) => assert!(call.request.is_some(), "{line}"),
                    Body::Reply(reply) => assert!(reply.answer.is_some(), "{line}"),
                    Body::Heartbeat(_) | Body::Relink(_) => {}
                }
            }
            messages += 1;
        }
    }
    assert!(messages > 0);
}

fn facts() -> Facts {
    Facts {
        kernel: "7.3.4 #1".to_owned(),
        wire: 4,
        features: vec!["avx2".to_owned(), "sse4_2".to_owned()],
        xfeatures: 7,
        dead_after_ms: 5000,
    }
}

fn admit() -> Admit {
    Admit {
        application: Vec::new(),
        token: "abcdef.0123".to_owned(),
        request: vec![48, 1],
        name: "two".to_owned(),
        addr: "10.0.0.2:7400".to_owned(),
        facts: Some(facts()),
        ..Admit::default()
    }
}

/// The bytes of its origin are also the attribute `trusted.unum.origin` of a cgroup, which outlives a daemon.
fn needs() -> plan::Needs {
    let cgroup = plan::Cgroup {
        origin: plan::Origin {
            id: 77,
            path: "/user.slice/job.scope".to_owned(),
            leaf: "/user.slice/job.scope/inner".to_owned(),
        },
        present: "/user.slice/job.scope".to_owned(),
        limits: [("memory.max".to_owned(), "1048576".to_owned())].into(),
        trees: vec![4711],
        members: vec![4711, 4712],
        outer: Some("/user.slice".to_owned()),
        lost: Some("io.max".to_owned()),
        private_bytes: 4096,
        ..plan::Cgroup::default()
    };
    plan::Needs {
        cgroups: vec![cgroup],
        ..plan::Needs::default()
    }
}

fn requests() -> Vec<Request> {
    let migrate = Migrate {
        birth: None,
        pid: 4711,
        to: 2,
        uid: 1000,
        forwards_left: 1,
        wait: true,
        is_admin: true,
        leave_children: true,
    };
    let file = File {
        path: b"/usr/bin/python3".to_vec(),
        sha256: vec![1; 32],
        size: 5_000_000,
        ..File::default()
    };
    vec![
        Request::Migrate(migrate.clone()),
        Request::Prepare(Prepare {
            token: 9,
            pid: 4711,
            home: 1,
            comm: "python3".to_owned(),
            files: vec![file],
            dirs: vec![b"/root".to_vec()],
            monotonic_ns: -1,
            boottime_ns: 2,
            uids: vec![1000, 0],
            fsuid: 1000,
            fsgid: 1001,
            groups: vec![27, 1000],
            series: 0x703,
            owner: None,
            mounts: Vec::new(),
            session: None,
            address: None,
            needs: Some(Box::new(needs())),
            companions: Vec::new(),
        }),
        Request::Cancel(Cancel { token: 9 }),
        Request::List(List {}),
        Request::Why(migrate.clone()),
        Request::WhyReboot(migrate.clone()),
        Request::Look(Look::default()),
        Request::Host(Host {
            home: 1,
            uids: vec![1000],
            series: 0x703,
            owner: None,
            directories: None,
            rehearsal: None,
        }),
        Request::Raft(RaftPart {
            bytes: b"\"read-index\"".to_vec(),
            id: 3,
            at: 4,
            is_last: true,
        }),
        Request::Admit(admit()),
        Request::Certify(Certify {
            request: vec![48, 2],
        }),
        Request::TakeSeal(TakeSeal { key: vec![5; 32] }),
        Request::Retire(Retire {
            node: 3,
            since: 4,
            leaves: true,
        }),
        Request::Rotate(Rotate {}),
        Request::Recent(Recent { after: 77 }),
        Request::GiveSeal(GiveSeal {}),
        Request::Uses(Uses {}),
        Request::Drain(Drain {
            uid: 0,
            dry_run: true,
            seconds: 60,
            spare: 4711,
            until_boot: true,
            strict: false,
            rolling: false,
            end_unmovable: false,
            park: false,
            extend: false,
            services: vec!["gitea.service".to_owned()],
        }),
        Request::AskTies(ties::AskTies {
            about: Some(migrate),
            only_of_home: true,
            of_all: false,
        }),
        Request::AskTerminals(terminals::AskTerminals::default()),
        Request::SendHome(ties::SendHome { uid: 0, home: 1 }),
        Request::IsAddressFree(Address { ipv4: 0x0a4d_0064 }),
        Request::MeetPorts(port_server()),
        Request::CertifyHost(CertifyHost {}),
        Request::Inspect(check::Inspect::default()),
        Request::Carry(Box::default()),
        Request::Supervise(units::Supervise::default()),
        Request::Balance(Box::default()),
        Request::Image(Box::default()),
        Request::Store(Box::default()),
        Request::Pods(Box::default()),
        Request::Reach(Box::default()),
        Request::SetExport(Default::default()),
        Request::Site(Default::default()),
    ]
}

fn answers() -> Vec<Answer> {
    let process = Process {
        pid: 4711,
        node: 2,
        home: 1,
        place: Place::Away.into(),
        forwarded: 5,
        threads: 6,
        missing_pages: 7,
        comm: "sleep".to_owned(),
        lives_without_home: true,
        memory_at: 3,
        visibility: None,
    };
    let certified = Certified {
        certificate: "certificate".to_owned(),
        authorities: "authorities".to_owned(),
    };
    let member = Member {
        node: 1,
        name: "one".to_owned(),
        addr: "10.0.0.1:7400".to_owned(),
    };
    vec![
        Answer::Progress(Progress {
            phase: "frozen".to_owned(),
            note: "a note".to_owned(),
            uid: Some(1000),
            ends: Some(4711),
            ..Progress::default()
        }),
        Answer::Migrated(Migrated {
            pid: 4711,
            from: 1,
            to: 2,
            digest_us: 3,
            prepare_us: 4,
            frozen_us: 5,
            sent_us: 6,
            ready_us: 7,
            committed_us: 8,
            filled_us: 9,
            image_bytes: 10,
            fetched_bytes: 11,
            pushed_bytes: 12,
            ..Migrated::default()
        }),
        Answer::Prepared(Prepared {
            equal: vec![true, false],
            mounted: Vec::new(),
            common_shm: false,
            fit: Some(Box::new(plan::Fit {
                knows_cgroups: true,
                cgroup_notes: vec!["a note".to_owned()],
                ..plan::Fit::default()
            })),
        }),
        Answer::Done(Done {}),
        Answer::Processes(Processes {
            processes: vec![process],
            left_out: 1,
        }),
        Answer::Movable(Movable {
            node: 2,
            plan: vec![plan::PlanItem {
                kind: "file".to_owned(),
                object: "/tmp/log".to_owned(),
                fate: "copied".to_owned(),
                note: Some("a note".to_owned()),
            }],
            ..Movable::default()
        }),
        Answer::Failed(Failed {
            kind: FailedKind::Declined.into(),
            reason: 4,
            detail: 5,
            text: "n2 is up".to_owned(),
            pid: 6,
            code: "node-alive".to_owned(),
        }),
        Answer::Seen(Seen {
            nodes: vec![SeenNode {
                node: 3,
                state: "up".to_owned(),
            }],
            realtime_ns: 17,
            accounts: None,
        }),
        Answer::Raft(RaftAnswer {
            message: b"{\"read-index\":4}".to_vec(),
        }),
        Answer::Admitted(Admitted {
            plan: Vec::new(),
            node: 2,
            since: 3,
            cluster: "00000000000000000000000000000007".to_owned(),
            certified: Some(certified.clone()),
            members: vec![member],
        }),
        Answer::Certified(certified),
        Answer::Recent(Records {
            records: vec![Record {
                stamp: 78,
                json: "{}".to_owned(),
            }],
        }),
        Answer::Seal(TakeSeal { key: vec![5; 32] }),
        Answer::Usages(Usages {
            processes: vec![Usage {
                pid: 4711,
                ran_1s: 1,
                ran_10s: 2,
                ran_60s: 3,
                waited_10s: 4,
                visibility: None,
            }],
        }),
        Answer::Terminals(terminals::Terminals::default()),
        Answer::Balance(Box::default()),
        Answer::Image(Box::default()),
        Answer::Store(Default::default()),
        Answer::Pods(Default::default()),
        Answer::Reached(Default::default()),
        Answer::Site(Default::default()),
        Answer::Ties(ties::Ties {
            uid: None,
            dependents: None,
            node: 2,
            ties: vec![ties::Tie {
                node: 1,
                pid: 4711,
                comm: "bash".to_owned(),
                kind: ties::TieKind::File.into(),
                name: "/dev/pts/0".to_owned(),
                descriptors: vec![0, 1, 2],
                waiting: 4,
            }],
            left_out: 1,
        }),
        Answer::PortServer(port_server()),
        Answer::Inspected(Box::default()),
        Answer::Carried(carry::Carried::default()),
        Answer::HostCertified(HostCertified {
            certificate: vec![0, 3],
        }),
    ]
}

fn port_server() -> PortServer {
    PortServer {
        port: 7402,
        certificate: vec![48, 3],
    }
}

fn load() -> Load {
    Load {
        processors: 8,
        demand: 1500,
        wait_us: 3,
        memory_bytes: 1 << 33,
        available_bytes: 1 << 32,
        processor_stall: 6,
        memory_stall: 7,
        io_stall: 8,
        connections: 9,
        is_probed: true,
        slow_wait_us: 10,
        resent: 11,
        anomalies: vec![Anomaly {
            measure: Measure::Resent.into(),
            value: 12,
            usual: 13,
        }],
        ..Load::default()
    }
}

/// Run this once for each release, at its commit.
#[test]
#[ignore = "writes the recording of this release"]
fn record() {
    let mut out = String::new();
    let mut line = |kind: &str, bytes: Vec<u8>| {
        out.push_str(kind);
        out.push(' ');
        bytes.iter().for_each(|b| write!(out, "{b:02x}").unwrap());
        out.push('\n');
    };
    let version = OwnRelease::PRESENT.versions;
    let preface = Preface {
        version: version.oldest,
        node: 2,
        purpose: Purpose::LinkMemory.into(),
        instance: 5,
        serial: 6,
        facts: Some(facts()),
        own_since: 7,
        your_since: 8,
        ..Preface::default()
    };
    line("preface", preface.encode_to_vec());
    let hello = Hello {
        version: version.oldest,
        realtime_ns: 17,
        ..Hello::default()
    };
    line("hello", hello.encode_to_vec());
    line("admit", admit().encode_to_vec());
    let calls = requests().into_iter().map(|request| {
        Body::Call(Call {
            id: 7,
            request: Some(request),
        })
    });
    let replies = answers().into_iter().map(|answer| {
        Body::Reply(Reply {
            id: 7,
            answer: Some(answer),
        })
    });
    let relink = Body::Relink(Relink {
        class: 1,
        serial: 900,
    });
    let first = [Body::Heartbeat(Heartbeat {}), relink];
    for body in first.into_iter().chain(calls).chain(replies) {
        let envelope = Envelope {
            body: Some(body),
            load: Some(load()),
            stamp: 99,
        };
        line("envelope", envelope.encode_to_vec());
    }
    fs::create_dir_all(dir()).unwrap();
    fs::write(dir().join(format!("protocol-{}", version.newest)), out).unwrap();
}
