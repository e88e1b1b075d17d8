// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A frame of each kind, and an image with a record of each kind, as the types of the release `ab988b61` write them. Each field has
//! a value that follows from its name, so they describe no real process.
//!
//! This file also builds in the tree of that commit, where its ignored test has written `ab988b61.txt`.

#[macro_use]
mod recording;

use recording::{value, written, Data, Sample};
use ssi::dsm::wire as dsm;
use ssi::image::{self, family, ipc};
use ssi::proto::{file, migration, pages, process, remote, view, wire};
use zerocopy::{FromZeros, IntoBytes};

const VERSION: u16 = 6;
const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ab988b61.txt");

type Tid = [u8; 8];

samples! {
    wire::Hello: node peer class incarnation deaths known_incarnation known_deaths;
    image::Machine: series cpuid xcr0 frame_bytes vector_bytes;
    migration::Begin: token total_bytes pid home flags;
    process::Notice: token pid errno;
    process::Signal: pid tid signo code err sender uid gap value more;
    migration::Contents: token offset number;
    process::Ended: pid status usage;
    process::Stopped: pid signo;
    process::Untied: errno parent session;
    view::Ask: have wanted;
    view::Part: serial booted_ns gone flags, hiding;
    view::Hiding: hidepid gid;
    view::Machine: lengths;
    remote::Call: id op pid tid arg uid euid rights sender session code value;
    remote::Answer: id value;
    remote::Gone: pid;
    file::Op: req file pid tid what how flags changed len offset arg;
    file::Reply: req file result flags signal;
    file::Cancel: req;
    pages::PageRequest: token addr count waited_us;
    pages::Pages: token count asked;
    dsm::Call: number segment ballot first op;
    dsm::Answer: number error;
    dsm::Pages: segment epoch;
    dsm::Wake: segment offset count bitset;
    family::Member: pid parent group session exit_signal state status reaper token;
    image::ProcessRecord: version pid threads hops itimer_real_ns started_ns, state, creds, started_on;
    image::ProcessState: mm rlim umask personality dumpable exit_signal oom_score_adj future_locks monotonic_ns
        boottime_ns membarriers amx, usage;
    image::Usage: utime_ns stime_ns runtime_ns minflt majflt nvcsw nivcsw inblock oublock maxrss_pages;
    image::Creds: uid euid suid fsuid gid egid sgid fsgid cap_inheritable cap_permitted cap_effective cap_bset
        cap_ambient securebits no_new_privs ngroups;
    image::Mapping: start end offset way prot flags special;
    image::Thread: tid, state;
    image::ThreadState: regs blocked saved saved_set rseq_version robust ctid sas_sp sas_size rseq_ptr restart
        restart_kind sas_flags rseq_len rseq_sig rseq_cpu rseq_mm_cid rseq_node io_priority slack_ns nice policy comm
        tsc parent_death used_ns;
    image::Action: handler flags restorer mask;
    image::SigInfo: signo err code gap pid uid value more thread_directed;
    image::OwnFile: number kind bytes;
    image::OwnData: number follows offset;
    image::NetworkPart: address;
    image::Terminal: major minor foreground iflag oflag cflag lflag ispeed ospeed rows columns width height cc mode uid
        gid;
    image::Session: number pid leads;
    image::Later: stopped no_huge_pages has_locks reaper cpu_timers login_uid login_session has_left_children;
    image::PosixTimer: id clock notify signo value tid is_armed expires_ns interval_ns;
    image::SharedTables: with;
    ipc::IpcObject: kind id key mode gid creator_gid count continues room changed used users;
    image::FileSignals: pid fd owner_type owner signal is_async;
}

fn frames() -> Vec<(wire::Kind, Vec<u8>)> {
    bodies! { wire;
        Hello: wire::Hello, image::Machine;
        Ack: ;
        Image: migration::Begin;
        ImageMore: Data;
        Commit: process::Notice, process::Signal;
        Ready: process::Notice;
        Committed: process::Notice;
        Abort: process::Notice;
        Moved: process::Notice;
        Kill: process::Notice;
        Detach: process::Notice;
        Detached: process::Notice;
        PagesEnd: process::Notice;
        PagesTaken: process::Notice;
        PagesAll: process::Notice;
        ContentsAsk: migration::Contents;
        Contents: migration::Contents, Data;
        Ended: process::Ended;
        Signal: process::Signal;
        Stopped: process::Stopped;
        DetachUntied: process::Untied;
        DetachedUntied: process::Untied;
        ViewAsk: view::Ask;
        View: view::Part;
        Machine: view::Machine;
        Call: remote::Call;
        Answer: remote::Answer;
        Gone: remote::Gone;
        FileOp: file::Op;
        FileReply: file::Reply;
        FileCancel: file::Cancel;
        PageRequest: pages::PageRequest;
        Pages: pages::Pages;
        SegmentCall: dsm::Call;
        SegmentAnswer: dsm::Answer;
        SegmentPages: dsm::Pages;
        SegmentWake: dsm::Wake;
    }
}

fn records() -> Vec<(image::Kind, Vec<u8>)> {
    bodies! { image;
        Family: family::Member;
        Process: image::ProcessRecord;
        Groups: Data;
        Auxv: Data;
        Exe: Data;
        Cwd: Data;
        Files: Data;
        Page: Data;
        Affinity: Data;
        EndedMain: Data;
        Mapping: image::Mapping, Data;
        Thread: image::Thread, Data;
        Actions: image::Action;
        Signals: Tid, image::SigInfo;
        OwnFile: image::OwnFile;
        OwnData: image::OwnData, Data;
        Network: image::NetworkPart;
        Terminal: image::Terminal;
        Session: image::Session;
        Later: image::Later;
        Timers: image::PosixTimer;
        SharedTables: image::SharedTables;
        Ipc: ipc::IpcObject;
        FileSignals: image::FileSignals;
        End: ;
    }
}

#[test]
#[ignore = "only for the tree of the release"]
fn record() {
    assert_eq!(wire::SPOKEN.newest, VERSION);
    assert_eq!(
        frames().len(),
        (0..256).filter_map(wire::Kind::from_u16).count()
    );
    assert_eq!(
        records().len(),
        (0..256).filter_map(image::Kind::from_u32).count()
    );
    std::fs::write(RECORDING, written()).unwrap();
}
