// SPDX-License-Identifier: MIT OR Apache-2.0

use zerocopy::{FromZeros, Immutable};

use super::*;

const ID: u32 = 1000;

fn record(kind: Kind, body: &(impl IntoBytes + Immutable + ?Sized)) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut out, kind, &[body.as_bytes()]);
    out
}

fn with<T: FromZeros + IntoBytes + Immutable>(edit: impl FnOnce(&mut T)) -> Vec<u8> {
    let mut value = T::new_zeroed();
    edit(&mut value);
    value.as_bytes().to_vec()
}

fn process(edit: fn(&mut ProcessRecord)) -> Vec<u8> {
    let mut p = ProcessRecord::default();
    p.creds.as_mut_bytes()[..32].copy_from_slice([ID; 8].as_bytes());
    (p.pid, p.creds.cap_bset, p.state.dumpable) = (7, ALL_CAPABILITIES, 1);
    edit(&mut p);
    record(Kind::Process, &p)
}

fn file(kind: OwnKind, state: &[u8]) -> Vec<u8> {
    record(
        Kind::OwnFile,
        &*[[1, kind as u32, 0, 0].as_bytes(), state].concat(),
    )
}

fn vet(records: &[&[u8]]) -> Result<Vetted> {
    Vetted::of(
        &records.concat(),
        &Identity {
            uid: ID,
            gid: ID,
            groups: vec![100],
        },
    )
}

#[test]
fn forged_rights_are_refused() {
    let (plain, path) = (process(|_| ()), file(OwnKind::Path, &[]));
    assert!(vet(&[&plain, &path]).is_ok() && vet(&[&path, &plain]).is_err());
    let attribute = |kind: AttributeKind, value: &[u8]| {
        record(
            Kind::Attribute,
            &*[[1, kind as u32].as_bytes(), value].concat(),
        )
    };
    let forged = [
        process(|p| p.creds.fsuid = 0),
        process(|p| p.creds.sgid = 6),
        process(|p| p.creds.cap_effective = 2),
        process(|p| p.creds.cap_bset = 0),
        process(|p| p.creds.securebits = 4),
        process(|p| p.state.dumpable = 2),
        record(Kind::Seccomp, &0_u64),
        record(Kind::Affinity, &[0_u64; 130]),
        record(Kind::Groups, &0).repeat(2),
        record(Kind::End, &()),
        record(Kind::Actions, &[0, 1_u64 << 23, 0, 0]),
        record(Kind::Signals, &*vec![SigInfo::default(); 4097]),
        record(Kind::Thread, &*with::<Thread>(|t| t.state.policy = 1)),
        record(
            Kind::Thread,
            &*with::<Thread>(|t| t.state.io_priority = 1 << 13),
        ),
        record(Kind::Mapping, &*with::<Mapping>(|m| m.end = 4096)),
        record(Kind::Lock, &FileLock::new_zeroed()),
        file(OwnKind::Memory, [0, 0o755, 0, ID].as_bytes()),
        file(OwnKind::Memory, [0, 0o2755, ID, ID].as_bytes()),
        file(OwnKind::Terminal, &with::<Terminal>(|t| t.mode = 0o620)),
        file(
            OwnKind::Socket,
            &with::<[SocketEnd; 2]>(|ends| ends[1].kind = 1),
        ),
        file(OwnKind::Timer, libc::CLOCK_BOOTTIME_ALARM.as_bytes()),
        file(OwnKind::Inet, &[]),
        [
            path.clone(),
            record(Kind::OwnData, &[1, OwnData::BEHIND_END, 0, 0]),
        ]
        .concat(),
        [path, record(Kind::Session, &[1, 7, 1, 0])].concat(),
        attribute(AttributeKind::Inode, Attr::new_zeroed().as_bytes()),
        attribute(AttributeKind::Charge, &[255; 4]),
        attribute(AttributeKind::Extended, b"trusted.a\0"),
        attribute(
            AttributeKind::SocketOption,
            [libc::SOL_SOCKET, libc::SO_MARK, 1, 0].as_bytes(),
        ),
    ];
    let reset = [libc::SOL_SOCKET, libc::SO_ERROR, libc::ECONNRESET, 0];
    vet(&[
        &plain,
        &attribute(AttributeKind::SocketOption, reset.as_bytes()),
    ])
    .unwrap();
    for (k, one) in forged.iter().enumerate() {
        assert!(
            vet(&[&plain, one]).is_err_and(|e| e.0.declined_as() == Some(EDGE_NODE)),
            "{k}"
        );
    }
}

#[test]
fn groups_logins_and_copies_become_those_of_the_user() {
    let image = |group: u32, id: u32| {
        [
            process(|_| ()),
            record(Kind::Groups, &group),
            record(
                Kind::Later,
                &*with::<Later>(|l| (l.login_uid, l.login_session) = (id + 1, u32::MAX)),
            ),
            file(
                OwnKind::Copy,
                &with::<CopyState>(|s| (s.uid, s.gid) = (id, id)),
            ),
        ]
        .concat()
    };
    assert_eq!(vet(&[&image(0, 0)]).unwrap().records, image(100, ID));
    assert_eq!(vet(&[&image(0, 0)]).unwrap().changes.len(), 2);
    assert!(vet(&[&image(100, ID)]).unwrap().changes.is_empty());
}

#[test]
fn a_socket_names_no_stranger_as_its_peer() {
    let image = |peer_pid| {
        let end = SocketEnd {
            kind: 1,
            peer_pid,
            peer_uid: ID,
            peer_gid: ID,
            ..SocketEnd::default()
        };
        [process(|_| ()), file(OwnKind::Socket, [end; 2].as_bytes())].concat()
    };
    for (said, left, changes) in [(7, 7, 0), (1, 0, 1)] {
        let vetted = vet(&[&image(said)]).unwrap();
        assert_eq!(
            (vetted.records, vetted.changes.len()),
            (image(left), changes)
        );
    }
}

#[test]
fn the_numbers_of_ended_leaders_count() {
    let member = |pid, group, session| Member {
        pid,
        parent: 7,
        group,
        session,
        ..Member::new_zeroed()
    };
    let family = record(
        Kind::Family,
        &[member(7, 3, 2), member(8, 3, 2), member(9, 5, 4)],
    );
    assert_eq!(
        vet(&[&family, &process(|_| ())]).unwrap().ids,
        [4, 5, 7, 8, 9].into()
    );
}

#[test]
fn only_lost_files_of_known_shapes_pass() {
    let passes = |kind: FileKind, id: u64, family: u32| {
        open_file(&File {
            kind: (kind as u16).into(),
            id: id.into(),
            rdev_major: family.into(),
            ..File::new_zeroed()
        })
        .is_ok()
    };
    assert!(passes(FileKind::Socket, 0, 1));
    assert!(
        !passes(FileKind::Socket, 9, 1)
            && !passes(FileKind::Socket, 0, 999)
            && !passes(FileKind::Watches, 0, 0)
    );
}
