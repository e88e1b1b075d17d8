// SPDX-License-Identifier: MIT OR Apache-2.0

use std::cell::Cell;
use std::sync::Arc;

use aws_lc_rs::signature::KeyPair;
use ssi::proto::tape::Sizes;
use zerocopy::IntoBytes;

use super::error::{Result, unavailable};
use super::format::Part;
use super::pages::Batch;
use super::reader::Reader;
use super::store::room::Need;
use super::store::{PAGES, Store, files_of};
use super::writer::Writer;
use super::{archive, fetch};
use crate::base::config::Checkpoints;
use crate::transport::messages::checkpoint::{Head, Purpose};

const ID: &str = "7-00000000";

fn new_store(quota_mib: u64) -> (tempfile::TempDir, Arc<Store>) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Checkpoints {
        directory: directory.path().into(),
        quota_mib: Some(quota_mib),
        ..Checkpoints::default()
    };
    (directory, Store::open(settings))
}

/// Each page repeats one number.
fn write(store: &Arc<Store>, pages: &[u32], publishes: bool) -> Result<Head> {
    let (claim, mut head) = (
        store.claim(ID, 0, true)?,
        Head {
            is_plain: true,
            ..Head::default()
        },
    );
    let mut writer = Writer::new(&claim)?;
    for (k, page) in (0..).zip(pages) {
        writer.add(Part::Saved, (0, k), &page.to_le_bytes().repeat(1024), &[])?;
    }
    writer.finish(&mut head)?;
    publishes.then(|| claim.publish(head.clone())).transpose()?;
    Ok(head)
}

/// As the next run of the daemon finds it.
fn read(store: &Store) -> Result<Vec<u32>> {
    let store = Store::open(store.settings.clone());
    let (claim, mut buffer) = (store.claim(ID, 0, true)?, Vec::new());
    let image = Reader::open(&claim, &store.head(ID).unwrap())?;
    image
        .parts(Part::Saved, 0, 0)
        .map(|entry| {
            Ok(u32::from_le_bytes(
                *image.data(&entry?, &mut buffer)?.first_chunk().unwrap(),
            ))
        })
        .collect()
}

fn code<T>(result: Result<T>) -> Option<String> {
    result.err()?.0.declined_as().map(str::to_owned)
}

#[test]
fn the_last_version_outlives_one_that_fails() {
    let (_directory, store) = new_store(2);
    write(&store, &[1, 2, 3], true).unwrap();
    assert!(write(&store, &[3, 4, 1], true).unwrap().written_bytes < 2 * 4096);
    write(&store, &[5, 6, 7, 8], false).unwrap();
    assert_eq!(
        code(write(&store, &(9..999).collect::<Vec<_>>(), true)).unwrap(),
        "store-full"
    );
    assert_eq!(read(&store).unwrap(), [3, 4, 1]);
}

#[test]
fn a_second_node_fetches_only_new_pages_and_survives_a_cut() {
    let ((_a, host), (_b, second), (sent, most)) = (
        new_store(99),
        new_store(99),
        (Cell::new(0), Cell::new(usize::MAX)),
    );
    let source = |name: &str, pages: Vec<u32>| {
        sent.set(sent.get() + if name == PAGES { pages.len() } else { 0 });
        if sent.get() > most.get() {
            Err(unavailable("cut"))
        } else {
            fetch::read(&host, ID, name, &pages)
        }
    };
    let copy = |first| {
        write(&host, &(first..first + 300).collect::<Vec<_>>(), true).unwrap();
        let claim = second.claim(ID, 0, true).unwrap();
        fetch::copy(&source, &claim)
            .and_then(|head| claim.publish(head))
            .map(|_| sent.take())
            .ok()
    };
    assert_eq!((copy(0), copy(3)), (Some(300), Some(3)));
    most.set(200);
    assert_eq!(
        (copy(1000), read(&second).unwrap()),
        (None, (3..303).collect())
    );
}

#[test]
fn damage_in_the_store_is_found_and_deletes_nothing() {
    let (directory, store) = new_store(9);
    for name in files_of(&write(&store, &[1, 2], true).unwrap()) {
        let path = directory.path().join(ID).join(&name);
        let good = std::fs::read(&path).unwrap();
        for at in (0..good.len()).step_by(1 + good.len() / 100) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            for bytes in [&bad[..], &good[..at]] {
                std::fs::write(&path, bytes).unwrap();
                assert_eq!(
                    code(read(&store)).unwrap(),
                    "image-damaged",
                    "{name} at {at}"
                );
            }
        }
        std::fs::write(&path, good).unwrap();
    }
    assert_eq!(read(&store).unwrap(), [1, 2]);
}

#[test]
fn long_and_scattered_runs_are_streamed_and_checked() {
    let (directory, store) = new_store(99);
    let claim = store.claim(ID, 0, true).unwrap();
    let mut head = Head {
        is_plain: true,
        ..Head::default()
    };
    let mut memory = Vec::from_iter((0..1300_u32).flat_map(|k| k.to_le_bytes().repeat(1024)));
    let stream = |head: &Head| {
        let (image, mut all) = (Reader::open(&claim, head)?, Vec::new());
        let places = image.frames.all.iter().map(|frame| frame.place);
        let read = image.stream(places, [Batch::new()?, Batch::new()?], |_, batch| {
            all.extend_from_slice(batch.data());
            Ok(())
        });
        read.map(|()| all)
    };
    for step in [1, 100, 3] {
        memory
            .iter_mut()
            .step_by(step * 4096)
            .for_each(|byte| *byte = byte.wrapping_add(1));
        let mut writer = Writer::new(&claim).unwrap();
        for part in memory.chunks(500 * 4096) {
            let (mut batch, mut list) = (Batch::new().unwrap(), Vec::new());
            batch.buffer[..part.len()].copy_from_slice(part);
            for frame in part.chunks(31 * 4096) {
                list.extend(Sizes::new(frame.len(), 0).as_bytes());
            }
            writer.add_batch(batch, &list).unwrap();
        }
        writer.finish(&mut head).unwrap();
        claim.publish(head.clone()).unwrap();
        assert!(stream(&head).unwrap() == memory);
        let path = directory.path().join(ID).join(PAGES);
        let good = std::fs::read(&path).unwrap();
        let (mut bad, last) = (good.clone(), good.len() - 1);
        bad[last] ^= 1;
        for bytes in [&bad[..], &good[..last]] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(code(stream(&head)).unwrap(), "image-damaged");
        }
        std::fs::write(&path, good).unwrap();
    }
}

#[test]
fn a_file_is_taken_only_as_this_machine_has_signed_it() {
    let ((_directory, store), mut good) = (new_store(9), Vec::new());
    let (head, key) = (
        write(&store, &[1], true).unwrap(),
        archive::key(&store).unwrap(),
    );
    archive::pack(&store.claim(ID, 0, true).unwrap(), &head, &key, &mut good).unwrap();
    let claim = store.claim("0-00000000", 0, false).unwrap();
    let unpack =
        |bytes: &[u8]| archive::unpack(&claim, bytes, |its| its == key.public_key().as_ref());
    assert_eq!(unpack(&good).unwrap().index_hash, head.index_hash);
    assert_eq!(
        code(archive::unpack(&claim, &good[..], |_| false)).unwrap(),
        "image-foreign"
    );
    for at in (0..300).chain(good.len() - 300..good.len()) {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        for bytes in [&bad[..], &good[..at], &[&good[..], &good[at..]].concat()] {
            assert_eq!(code(unpack(bytes)).unwrap(), "image-damaged", "{at}");
        }
    }
}

#[test]
fn no_path_of_an_image_leads_into_another_process() {
    let mut other = std::process::Command::new("sleep")
        .arg("99")
        .spawn()
        .unwrap();
    let view = super::files::View::new(
        crate::worker::Worker::new(crate::sys::FileUser::without_groups(65534)),
        Default::default(),
    );
    let found = view.status(format!("/proc/{}/root/etc", other.id()).as_bytes());
    other.kill().and_then(|()| other.wait()).unwrap();
    assert!(found.unwrap_err().to_string().contains("symbolic link"));
}

#[test]
fn a_sweep_deletes_only_what_the_daemon_has_written() {
    let (directory, store) = new_store(9);
    let foreign = [
        "2024-projects/thesis.tex",
        "2024-20240101/pages",
        "7-00000000/notes",
    ]
    .map(|name| directory.path().join(name));
    write(&store, &[1], true).unwrap();
    for path in &foreign {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "mine").unwrap();
    }
    let empty = directory.path().join("1-12345678");
    std::fs::create_dir(&empty).unwrap();
    let interrupted = store.claim("8-00000000", 0, true).unwrap();
    drop(Writer::new(&interrupted).unwrap());
    std::mem::forget(interrupted);

    Store::open(store.settings.clone()).sweep();
    assert!(empty.exists() && foreign.iter().all(|path| path.exists()));
    assert!(!directory.path().join("8-00000000").exists());
    assert_eq!(read(&store).unwrap(), [1]);
}

#[test]
fn an_image_makes_room_only_while_its_program_runs() {
    let (_directory, store) = new_store(4);
    let uid = nix::unistd::getuid().as_raw();
    write(&store, &Vec::from_iter(0..512), true).unwrap();
    for (pid, is_dry, fits, stays) in [
        (u32::MAX, false, false, true),
        (std::process::id(), true, true, true),
        (std::process::id(), false, true, false),
    ] {
        let resumed = |head: &mut Head| {
            *head = Head {
                pid,
                uid,
                expires_ms: u64::MAX,
                ..head.clone()
            }
        };
        store.claim(ID, uid, false).unwrap().amend(resumed).unwrap();
        let next = store
            .claim("8-00000000", uid, true)
            .unwrap()
            .within(None, is_dry);
        assert_eq!(next.must_fit(3 << 20).is_ok(), fits);
        assert_eq!(store.head(ID).is_some(), stays);
    }
}

#[test]
fn a_park_takes_the_room_of_resumed_images_and_last_that_of_ended_programs() {
    const ENDED: u32 = u32::MAX;
    let (_directory, store) = new_store(9);
    let (uid, runs) = (nix::unistd::getuid().as_raw(), std::process::id());
    let add = |id, pid, purpose: Purpose, was_parked, expires_ms, files: &str| {
        let claim = store.claim(id, uid, false).unwrap();
        let mut head = Head {
            pid,
            uid,
            purpose: purpose.into(),
            was_parked,
            expires_ms,
            files: files.to_owned(),
            ..Head::default()
        };
        Writer::new(&claim).unwrap().finish(&mut head).unwrap();
        claim.publish(head).unwrap();
    };
    add("0-00000001", 0, Purpose::Files, false, 0, "");
    add("0-00000002", 0, Purpose::Files, false, 0, "");
    add(
        "1-00000000",
        ENDED,
        Purpose::Checkpoint,
        true,
        1,
        "0-00000001",
    );
    add(
        "2-00000000",
        runs,
        Purpose::Checkpoint,
        true,
        1,
        "0-00000002",
    );
    add("3-00000000", ENDED, Purpose::Parked, false, 0, "0-00000002");
    add("4-00000000", ENDED, Purpose::Checkpoint, true, 0, "");
    add("5-00000000", ENDED, Purpose::Checkpoint, false, 1, "");
    let order = store.superseded(Need::Programs, |_| true);
    let order = Vec::from_iter(order.iter().map(|head| &head.id));
    assert_eq!(order, ["2-00000000", "1-00000000", "0-00000001"]);
}
