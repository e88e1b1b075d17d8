// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the kernel modules send to each other. In the kernel, the same source files parse these frames.

use ssi::image::{self, Mapping, Records, Thread};
use ssi::procfs::text::Text;
use ssi::procfs::{listing, mountinfo, sums};
use ssi::proto::compression::compressed;
use ssi::proto::migration::{abort, commit};
use ssi::proto::pages::{MAX_PAGES, PageKind, pages};
use ssi::proto::runs::runs;
use ssi::proto::tape::{Sizes, take_frame};
use ssi::proto::wire::{Class, Header, MAX_PAYLOAD_BYTES, SPOKEN, split};
use ssi::proto::{file, view};

const PAGE_BYTES: usize = 4096;
/// The first address that user space cannot use.
const TASK_SIZE: u64 = 0x7fff_ffff_f000;

/// The input is parsed as a frame. Its payload is then parsed as everything that a frame can contain. If the header is
/// not valid, the whole input is used as the payload.
///
/// # Panics
/// When the input causes harm, or when data that passed the checks is not valid.
pub fn run(data: &[u8]) {
    let mut payload = data;
    if let Ok((header, rest)) = split::<Header>(data)
        && let Ok((kind, bytes)) = header.check(SPOKEN.newest)
    {
        assert!(bytes <= MAX_PAYLOAD_BYTES);
        assert_eq!(kind.numbered(), header.seq.get() != 0);
        payload = rest.get(..bytes).unwrap_or(rest);
    }
    for n in 0..4 {
        assert!(Class::from_u32(n).is_none_or(|class| class as u32 == n));
    }
    if let Ok((verdict, late)) = commit(payload) {
        assert!(late.iter().all(|signal| signal.pid == verdict.pid));
    }
    if let Ok((kind, bytes, _)) = compressed(payload) {
        assert!(kind.numbered() && bytes <= MAX_PAYLOAD_BYTES);
    }
    if let Ok((_, path)) = abort(payload) {
        assert!(path.len() <= image::MAX_PATH_BYTES);
    }
    of_pages(payload);
    of_runs(payload);
    of_batch(payload);
    of_operations(payload);
    of_files(payload);
    of_image(payload);
    of_families(payload);
    of_processes(payload);
    of_machine(payload);
    of_sandbox(payload);
    of_mount(payload);
    of_ipc(payload);
    of_lock(payload);
}

fn of_ipc(body: &[u8]) {
    let Ok((object, rest)) = image::fixed::<image::ipc::IpcObject>(body) else {
        return;
    };
    if let Ok([values, adjustments]) = object.semaphores(rest) {
        assert!(
            adjustments
                .iter()
                .all(|one| (one.index as usize) < values.len())
        );
    }
    if let Ok(room) = image::ipc::room_for(rest) {
        assert!(room <= rest.len() as u64);
    }
}

fn of_lock(body: &[u8]) {
    if let Ok((lock, _)) = image::fixed::<image::FileLock>(body)
        && lock.is_valid()
    {
        let (_, first, last) = lock.shared();
        assert!(0 <= first && first <= last && last <= lock.end);
    }
}

fn of_batch(payload: &[u8]) {
    let (mut buffer, mut list) = (payload, payload);
    if let Ok(frame) = take_frame(&mut buffer, &mut list) {
        let omitted = frame.omitted.map_or(&[][..], zerocopy::IntoBytes::as_bytes);
        assert_eq!([frame.data, buffer].concat(), payload);
        assert_eq!(
            [frame.tail, omitted, list].concat(),
            payload[size_of::<Sizes>()..]
        );
    }
}

fn of_sandbox(body: &[u8]) {
    if let Ok(one) = image::SandboxRecord::parse(body) {
        assert!(one.path.len() < image::MAX_PATH_BYTES && !one.path.contains(&0));
        assert_eq!(
            body[size_of::<image::SandboxHead>()..],
            [one.path, one.data].concat()
        );
    }
}

/// No frame has such a line, but the user of a sandbox chooses most of it.
fn of_mount(line: &[u8]) {
    if let Some(m) = mountinfo::parse_line(line) {
        assert_eq!(m.restrictions & m.times, 0);
        assert!((1..=m.path.len().max(1)).contains(&mountinfo::unescaped(m.path).count()));
        assert!(
            mountinfo::below(m.path, m.root).is_none_or(|rest| [m.root, rest].concat() == m.path)
        );
    }
}

/// The texts of `/proc` are printed directly from what another node reports.
fn of_processes(payload: &[u8]) {
    let Ok((_, gone, entries)) = view::part(payload) else {
        return;
    };
    assert!(size_of_val(gone) <= payload.len());
    let mut buffer = [0; listing::MAX_TEXT_BYTES];
    for entry in entries.flatten() {
        let parts = view::strings(&entry.lengths, entry.strings);
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert_eq!(bytes, entry.strings.len());
        let print = [listing::stat, listing::statm, listing::status, listing::io];
        for print in print {
            let mut text = Text::new(&mut buffer);
            assert!(print(&entry.record, &mut text).is_ok());
            assert!(text.finish().ends_with(b"\n"));
        }
    }
}

fn of_machine(payload: &[u8]) {
    let Ok(files) = view::machine(payload) else {
        return;
    };
    let mut buffer = vec![0; 2 * sums::MAX_FILE_BYTES];
    for (file, own) in sums::File::ALL.into_iter().zip(files) {
        let mut text = Text::new(&mut buffer);
        assert!(sums::add(file, own, files.into_iter(), &mut text).is_ok());
    }
}

fn of_pages(payload: &[u8]) {
    let Ok((frame, runs)) = pages(payload) else {
        return;
    };
    let (mut count, mut bytes) = (0, 0);
    for run in runs {
        assert!(run.count > 0 && run.addr % PAGE_BYTES as u64 == 0);
        let data = match run.kind {
            PageKind::Data => run.count * PAGE_BYTES,
            PageKind::Zero | PageKind::File => 0,
        };
        assert_eq!(run.data.len(), data);
        count += run.count;
        bytes += data;
    }
    assert_eq!(count, frame.count.get() as usize);
    assert!(count <= MAX_PAGES && bytes <= payload.len());
}

fn of_runs(payload: &[u8]) {
    let Ok((frame, all)) = runs(payload) else {
        return;
    };
    let (mut count, mut sharers) = (0, 0);
    for run in all {
        assert!(run.count > 0 && run.addr.is_multiple_of(PAGE_BYTES as u64));
        let pages = if run.kind == PageKind::Data {
            run.count
        } else {
            0
        };
        assert!(pages <= MAX_PAGES && run.data.len() == pages * PAGE_BYTES);
        count += 1;
        sharers += run.sharers.len();
    }
    assert_eq!(
        (count, sharers),
        (frame.count.get(), frame.sharers.get() as usize)
    );
}

fn of_operations(payload: &[u8]) {
    if let Ok((op, what, data)) = file::op(payload) {
        assert_eq!(op.req.get() != 0, what.is_answered());
        assert!(data.len() <= file::MAX_SOCKET_BYTES);
        let _ = file::ids(data);
    }
    if let Ok((_, data)) = file::reply(payload) {
        assert!(data.len() <= file::MAX_SOCKET_BYTES);
    }
    let mut control = payload.to_vec();
    assert!(file::ControlMessages(&mut control).count() <= payload.len() / 16);
    // The files that come with a message of a socket are parsed like those of an image.
    let passed = [
        file::socket_call(payload).map(|(_, _, parts, _)| parts[3]),
        file::socket_answer(payload).map(|(_, parts)| parts[3]),
    ];
    for records in passed.into_iter().flatten() {
        of_files(records);
    }
}

fn of_files(payload: &[u8]) {
    let Ok(files) = file::Files::parse(payload) else {
        return;
    };
    let mut count = 0;
    for (found, path) in files.files() {
        assert!(found.file_kind().is_some() && !path.contains(&0));
        count += 1;
    }
    let fds = files.fds();
    assert!(fds.windows(2).all(|w| w[0].fd.get() < w[1].fd.get()));
    assert!(fds.iter().all(|fd| usize::from(fd.file.get()) < count));
}

fn of_families(payload: &[u8]) {
    let Ok(Some((members, images))) = image::family::members(payload) else {
        return;
    };
    for tree in image::family::trees(members) {
        assert!(tree[0].is_alive());
        assert!(
            tree[1..]
                .iter()
                .all(|m| tree.iter().any(|up| up.pid == m.parent))
        );
        if let Ok((its, rest)) = image::family::images_of(tree, images) {
            assert_eq!(its.len() + rest.len(), images.len());
        }
    }
}

fn of_image(payload: &[u8]) {
    let mut records = Records::new(payload);
    let mut bytes = 0;
    while let Ok(Some((kind, body))) = records.next_record() {
        bytes += image::record_bytes(body.len());
        match kind {
            image::Kind::Files => of_files(body),
            image::Kind::Sandbox => of_sandbox(body),
            image::Kind::Mapping => {
                if let Ok((mapping, _)) = image::fixed::<Mapping>(body)
                    && mapping.is_sound(TASK_SIZE)
                {
                    assert!(mapping.start < mapping.end && mapping.end <= TASK_SIZE);
                }
            }
            image::Kind::Thread => {
                if let Ok((thread, _)) = image::fixed::<Thread>(body)
                    && thread.is_sound(TASK_SIZE)
                {
                    assert!(thread.state.regs[image::reg::IP] < TASK_SIZE);
                }
            }
            _ => {}
        }
    }
    assert!(bytes <= payload.len());
}
