// SPDX-License-Identifier: MIT OR Apache-2.0

//! Copies between directories of this machine, each of which stands for a node. The home of the programs is n1.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::unistd::{getgid, getuid};
use prost::Message;
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::crowded::Crowded;
use super::journal::Journal;
use super::places::{Places, checked};
use super::receive::Receiver;
use super::send::Sender;
use super::store::Store;
use super::usage::{LazyUsage, Usage};
use super::versions::CHUNK_BYTES;
use crate::sys::FileUser;
use crate::transport::messages::MAX_MESSAGE_BYTES;
use crate::transport::messages::carry::{Carry, Chunk, Offer};

const LIST: &str =
    "find . -mindepth 1 -printf '%p %y %m %n %l %T@\n' -type f -exec cksum {} + | sort";

/// Root would be allowed too much.
fn user() -> FileUser {
    let groups = nix::unistd::getgroups()
        .unwrap()
        .into_iter()
        .map(u32::from)
        .collect();
    let (uid, gid) = if getuid().is_root() {
        (4321, 4321)
    } else {
        (getuid().into(), getgid().into())
    };
    FileUser { uid, gid, groups }
}

/// Both ends of a pass run in this process, so a thread stands for their workers.
fn as_user<R: Send>(user: &FileUser, work: impl FnOnce() -> R + Send) -> R {
    let (uid, gid) = (
        rustix::process::Uid::from_raw(user.uid),
        rustix::process::Gid::from_raw(user.gid),
    );
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            rustix::thread::set_thread_res_gid(gid, gid, gid).unwrap();
            rustix::thread::set_thread_res_uid(uid, uid, uid).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

struct Machine {
    id: NodeId,
    root: tempfile::TempDir,
    store: Store,
    usage: Usage,
}

fn machines() -> [Machine; 3] {
    [1, 2, 3].map(|id| {
        let root = tempfile::tempdir().unwrap();
        for path in [root.path(), &root.path().join("tmp")] {
            std::fs::create_dir_all(path).unwrap();
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o1777)).unwrap();
        }
        Machine {
            id: NodeId::new(id).unwrap(),
            root,
            store: Store::default(),
            usage: Usage::default(),
        }
    })
}

impl Machine {
    /// Runs a script as the user in its `/tmp`.
    fn sh(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(self.root.path().join("tmp"));
        let output = shell.uid(user().uid).gid(user().gid).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout)
            .trim()
            .replace('\n', " ")
    }

    fn places(&self) -> Places {
        Places::open(self.root.path(), user().uid)
    }

    fn receiver(&self, is_dry: bool) -> Receiver {
        let first = Carry {
            home: 1,
            is_dry,
            ..Carry::default()
        };
        let usage = self.usage.clone();
        Receiver::new(
            self.id,
            user(),
            self.places(),
            LazyUsage::new(Box::new(move || usage)),
            &first,
        )
    }

    /// One pass, whose connection breaks after `most` bytes of contents. Returns their number, and the losses.
    fn pass(
        &mut self,
        to: &mut Self,
        receiver: &mut Receiver,
        is_dry: bool,
        most: usize,
    ) -> Result<(usize, Vec<String>), Failure> {
        let (mut sender, mut sent) = (
            Sender::new(to.id, NodeId::new(1).unwrap(), super::Scope::All, is_dry),
            0,
        );
        let places = self.places();
        as_user(&user(), || {
            sender.list(
                &mut self.store,
                &places,
                Crowded::among(&places),
                &self.usage,
                &Usage::default(),
            )?;
            sender.send(&places, &mut |step| {
                assert!(step.encoded_len() < MAX_MESSAGE_BYTES);
                sent += step
                    .chunks
                    .iter()
                    .map(|chunk| chunk.data.len())
                    .sum::<usize>();
                if sent > most {
                    return Err(Failure::unreachable(to.id));
                }
                receiver.step(&mut to.store, &step)
            })
        })?;
        if !is_dry {
            sender.commit(&mut self.store, to.id.get() == 1);
        }
        Ok((sent, sender.losses().chain(sender.declined()).collect()))
    }

    /// A dry run, which changes nothing and foresees the outcome, and a move. Then the daemon of the target restarts.
    fn try_move(&mut self, to: &mut Self) -> Result<(usize, Vec<String>), Failure> {
        let (before, [mut dry, mut real]) =
            (to.sh(LIST), [true, false].map(|is_dry| to.receiver(is_dry)));
        let foreseen = self.pass(to, &mut dry, true, 0);
        assert_eq!(to.sh(LIST), before);
        let done = self.pass(to, &mut real, false, usize::MAX);
        assert_eq!(foreseen.map(|f| f.1), done.clone().map(|d| d.1));
        if done.is_err() {
            real.undo(&mut to.store);
            assert_eq!(to.sh(LIST), before);
        }
        let file = to.root.path().join("journal");
        to.store.journal.save(&file).unwrap();
        to.store.journal = Journal::load(&file);
        done
    }

    fn moves(&mut self, to: &mut Self) -> usize {
        let (sent, losses) = self.try_move(to).unwrap();
        assert_eq!(losses, [""; 0]);
        sent
    }
}

#[test]
fn all_kinds_go_and_come_back_to_a_disk() {
    let [mut a, mut b, _] = machines();
    a.sh("mkdir -p d/empty d/closed old/er; echo 1 >d/closed/f; chmod 400 d/closed/f; chmod 500 d/closed; echo 2 >one; ln one d/two
        ln -s /etc/passwd link; mkfifo pipe; : >\"$(printf 'a\\n\\377')\"; truncate -s 9M sparse; echo 3 >>sparse; echo >old/er/f");
    let one = |m: &Machine| m.root.path().join("tmp/one");
    let noted = rustix::fs::setxattr(one(&a), "user.note", b"x", rustix::fs::XattrFlags::empty());
    assert!(a.moves(&mut b) < 20);
    assert_eq!(a.sh(LIST), b.sh(LIST));
    assert_eq!(
        rustix::fs::getxattr(one(&b), "user.note", &mut [0; 4][..]),
        noted.map(|()| 1)
    );
    b.sh("echo 4 >>one; rm -r old link; echo 5 >old; mkdir link; echo 6 >link/f; truncate -s 5 sparse; chmod 700 d/closed");
    a.store = Store::default();
    b.moves(&mut a);
    assert_eq!(a.sh(LIST), b.sh(LIST));
    b.sh("echo later >>sparse");
    b.store.tidy(&b.places(), &b.usage, 1, true);
    assert_eq!(b.sh("ls"), "sparse");
}

#[test]
fn equal_copies_become_the_hard_links_that_they_are_at_the_source() {
    let [mut a, mut b, _] = machines();
    a.sh("echo 1 >one; cp -p one two");
    a.moves(&mut b);
    a.sh("ln -f one two");
    a.moves(&mut b);
    assert_eq!(a.sh(LIST), b.sh(LIST));
}

#[test]
fn small_holes_stay_holes() {
    const SPACE: &str = "sync sparse; stat -c '%s %b' sparse";
    let [mut a, mut b, _] = machines();
    a.sh("for k in 0 9 70; do echo x | dd of=sparse bs=4k seek=$k conv=notrunc,sync; done; truncate -s 400000 sparse");
    a.moves(&mut b);
    assert_eq!([a.sh(LIST), a.sh(SPACE)], [b.sh(LIST), b.sh(SPACE)]);
}

#[test]
fn only_changes_are_sent_again() {
    let [mut a, mut b, _] = machines();
    a.sh("head -c 2M /dev/urandom >log; seq 600 | xargs touch");
    assert_eq!([a.moves(&mut b), a.moves(&mut b)], [2 << 20, 0]);
    a.sh("touch -r log ../time; dd if=/dev/zero of=log bs=256k count=1 conv=notrunc; touch -r ../time log");
    assert_eq!(a.moves(&mut b), CHUNK_BYTES);
    assert_eq!(a.sh(LIST), b.sh(LIST));
}

#[test]
fn a_later_program_keeps_what_an_earlier_one_has_done() {
    let [mut a, mut b, _] = machines();
    a.sh("mkdir -p lock d/e; echo 0 | tee first second gone");
    a.moves(&mut b);
    b.sh("echo 1 >first; rm -r lock d");
    a.sh("echo 2 >second; rm gone; echo 3 >d/e/f");
    a.moves(&mut b);
    assert_eq!(b.sh("ls; cat first second d/e/f"), "d first second 1 2 3");
}

#[test]
fn two_hosts_bring_back_the_newest_of_each_file() {
    let [mut a, mut b, mut c] = machines();
    a.sh("echo 0 | tee b c b2 c2");
    a.moves(&mut b);
    a.moves(&mut c);
    b.sh("echo 1 >b; rm b2");
    c.sh("echo 2 >c; rm c2");
    a.sh("rm *");
    a.store = Store::default();
    b.moves(&mut a);
    c.moves(&mut a);
    assert_eq!(a.sh("ls; cat *"), "b c 1 2");
}

#[test]
fn other_files_of_the_user_are_named_and_kept() {
    let [mut a, mut b, _] = machines();
    a.sh("echo 0 | tee both deleted open");
    a.moves(&mut b);
    a.sh("mkdir -m 700 secret; echo 1 | tee both other open secret/f krb5cc_1; rm deleted");
    b.sh("mkdir -m 755 secret; echo 2 | tee both other deleted");
    b.usage.written.insert("/tmp/open".into());
    let before = b.sh(LIST);
    let named =
        ["both", "open", "other", "secret"].map(|name| format!("/tmp/{name} (n2 has another one)"));
    assert_eq!(a.try_move(&mut b), Ok((0, named.to_vec())));
    assert_eq!(b.sh(LIST), before);
}

#[test]
fn a_link_in_the_way_is_refused() {
    let [mut a, mut b, _] = machines();
    a.sh("mkdir a work; echo 1 >work/f");
    b.sh("mkdir elsewhere; ln -s elsewhere work");
    let refusal = a.try_move(&mut b).unwrap_err().to_string();
    assert!(refusal.contains("/tmp/work: a symbolic link"), "{refusal}");
}

#[test]
fn half_a_copy_does_not_travel_and_is_completed_after_a_crash() {
    let [mut a, mut b, mut c] = machines();
    a.sh("head -c 1M /dev/urandom >data");
    let mut receiver = b.receiver(false);
    a.pass(&mut b, &mut receiver, false, CHUNK_BYTES)
        .unwrap_err();
    b.store = Store::default();
    assert_eq!([b.moves(&mut c), a.moves(&mut b)], [0, 3 * CHUNK_BYTES]);
    assert_eq!(a.sh(LIST), b.sh(LIST));
}

#[test]
fn bad_offers_create_nothing() {
    let [_, mut b, _] = machines();
    b.sh("ln -s .. up");
    for (path, mode, space) in [
        ("/tmp/../x", libc::S_IFDIR, 0),
        ("/tmp/up/x", libc::S_IFDIR, 0),
        ("/x", libc::S_IFDIR, 0),
        ("/tmp/x", libc::S_IFCHR, 0),
        ("/tmp/x", libc::S_IFDIR, u64::MAX),
    ] {
        let offers = vec![Offer {
            path: path.into(),
            mode,
            space,
            gid: user().gid,
            ..Offer::default()
        }];
        let _ = b.receiver(false).step(
            &mut b.store,
            &Carry {
                offers,
                ..Carry::default()
            },
        );
        assert_eq!(b.sh("ls . .."), ".: up  ..: tmp", "{path}");
    }
}

proptest::proptest! {
    #[test]
    fn random_steps_stay_in_their_place(
        steps in proptest::collection::vec(("/tmp(/(a|b|\\.\\.)){0,3}", "|\\.\\.|/tmp/a", 0..8_u32, 0..64, proptest::num::i64::ANY), 0..24),
        journal in proptest::collection::vec(0..40_u8, 0..40),
    ) {
        let [_, mut b, _] = machines();
        let file = b.root.path().join("journal");
        std::fs::write(&file, journal).unwrap();
        b.store.journal = Journal::load(&file);
        let mut receiver = b.receiver(false);
        for (path, link, kind, shift, modified_ns) in steps {
            let (path, link, size) = (path.into_bytes(), link.into_bytes(), u64::MAX >> shift >> 20);
            let chunk = Chunk { path: path.clone(), offset: size, data: link.clone(), completes: true, holes: size };
            let (mode, gid) = (kind * 0o20_000 + 0o700, user().gid);
            let offer = Offer { path, link, mode, gid, size, modified_ns, ..Offer::default() };
            let step = Carry { offers: vec![offer], chunks: vec![chunk], ..Carry::default() };
            let _ = as_user(&user(), || receiver.step(&mut b.store, &step));
        }
        assert_eq!(b.root.path().read_dir().unwrap().count(), 2);
    }

    #[test]
    fn a_checked_path_only_descends(text in "[/.a\\x00]{0,9}") {
        let is_name = |part: std::path::Component<'_>| matches!(part, std::path::Component::Normal(_));
        assert!(checked(text.as_bytes()).is_none_or(|path| path.components().skip(1).all(is_name)));
    }
}

#[test]
fn the_names_of_another_user_do_not_use_up_a_scan() {
    let [machine, ..] = machines();
    // Together they are longer than all paths of a scan may be. ext4 gives a file at most 65,000 names.
    let name = |k: u32| machine.root.path().join(format!("tmp/{k:0255}"));
    for k in 0..260_000 {
        match k % 50_000 {
            0 => std::fs::write(name(k), "").unwrap(),
            links => std::fs::hard_link(name(k - links), name(k)).unwrap(),
        }
    }
    let places = Places::open(machine.root.path(), getuid().as_raw() + 1);
    let scan = super::scan::Scan::of(
        &places,
        Crowded::among(&places),
        &|_| false,
        &|_, file| file.len(),
        None,
    );
    assert_eq!(places.all.len(), 1);
    assert!(scan.stays.is_empty(), "{:?}", scan.stays);
}
