// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! System V IPC: semaphores and message queues in an image, and what `/proc/sysvipc/shm` says about shared memory.

use super::{fixed, Error, SegmentState, MAX_RECORD_BYTES};
use crate::formats::{aligned, numbered};
use core::cmp::Ordering;
use zerocopy::FromBytes;

/// Maximum number of sets of semaphores and of queues in an image.
pub const MAX_OBJECTS: usize = 1024;
/// Maximum size of a message. The kernel allows 8 KiB, unless an administrator has changed that.
pub const MAX_MESSAGE_BYTES: usize = 512 << 10;
/// Maximum size of the description of an object, with all its messages.
pub const MAX_OBJECT_BYTES: usize = 32 << 20;
/// Maximum size of the messages in one record.
const PART_BYTES: usize = MAX_RECORD_BYTES - size_of::<IpcObject>();

/// The record only has more messages of the queue in the record before it.
pub const CONTINUES: u32 = 1;
/// The object has stayed where it was, because the processes are not known to use it. Other images may have it, too.
pub const IS_COPY: u32 = 2;

numbered! {
    /// The kind of an [`IpcObject`].
    pub enum IpcKind: u32 {
        /// A set of semaphores: semget(2).
        Set = 0,
        /// A message queue: msgget(2).
        Queue = 1,
    }
}

/// The kind and the ID of an object.
pub type IpcId = (IpcKind, u32);

aligned! {
    /// Start of the body of [`super::Kind::Ipc`]: struct ssi_ipc of the C side. It belongs to the user of the first process.
    ///
    /// For a set, a [`Semaphore`] with the value of each follows, and then one for each adjustment that the end of a process makes
    /// (`SEM_UNDO`). For a queue, each message follows: its size (`u64`), its type (`i64`) and its data.
    #[derive(Default)]
    pub struct IpcObject {
        /// An [`IpcKind`].
        pub kind: u32,
        /// Its ID, which the processes use.
        pub id: u32,
        /// The key by which others find it, a signed number.
        pub key: u32,
        /// Its permissions.
        pub mode: u32,
        /// Its group.
        pub gid: u32,
        /// The group of its creator.
        pub creator_gid: u32,
        /// The number of its semaphores or messages.
        pub count: u32,
        /// [`CONTINUES`], [`IS_COPY`], or 0.
        pub continues: u32,
        /// How many bytes a queue holds.
        pub room: u64,
        /// When it was created or set last, s since 1970.
        pub changed: i64,
        /// The time of the last operation on a set; of the last sending and receiving for a queue.
        pub used: [i64; 2],
        /// The processes that have sent and received last; 0 for one that has ended.
        pub users: [u32; 2],
    }

    /// The value of a semaphore, or an adjustment of it: struct ssi_semaphore of the C side.
    #[derive(Default)]
    pub struct Semaphore {
        /// Its place in the set.
        pub index: u32,
        /// The value, or the adjustment.
        pub value: i32,
        /// The process that has changed the value last, or whose end makes the adjustment.
        pub pid: u32,
    }
}
const _: () = assert!(size_of::<IpcObject>() == 72 && size_of::<Semaphore>() == 12);

impl IpcObject {
    /// The values and the adjustments of a set, from the bytes that follow it.
    ///
    /// # Errors
    /// [`Error::Length`]; [`Error::Value`] when an adjustment is invalid.
    pub fn semaphores<'a>(&self, rest: &'a [u8]) -> Result<[&'a [Semaphore]; 2], Error> {
        let all = <[Semaphore]>::ref_from_bytes(rest).map_err(|_| Error::Length)?;
        let (values, adjustments) = all
            .split_at_checked(self.count as usize)
            .ok_or(Error::Length)?;
        let is_sound = |s: &Semaphore| s.index < self.count && i16::try_from(s.value).is_ok();
        match adjustments.iter().all(is_sound) {
            true => Ok([values, adjustments]),
            false => Err(Error::Value),
        }
    }

    /// How the state of this object compares with that in the description `whole`, by their times. `rest` follows this record.
    /// `None` if they differ, and neither is known to be later: the times are whole seconds.
    pub fn compare(&self, rest: &[u8], whole: &[u8]) -> Option<Ordering> {
        let (other, contents) = fixed::<Self>(whole).ok()?;
        let times = |o: &Self| [o.changed, o.used[0], o.used[1]];
        let pairs = times(self).into_iter().zip(times(&other));
        let mut orders = pairs.map(|(a, b)| a.cmp(&b)).filter(|order| order.is_ne());
        if let Some(order) = orders.next() {
            return orders.all(|next| next == order).then_some(order);
        }
        let is_equal = match (self.semaphores(rest), other.semaphores(contents)) {
            _ if self.kind == IpcKind::Queue as u32 => contents.starts_with(rest),
            (Ok([a, _]), Ok([b, _])) => a.iter().zip(b).all(|(a, b)| a.value == b.value),
            _ => false,
        };
        (is_equal && self.count == other.count).then_some(Ordering::Equal)
    }
}

/// Splits the first message from those of a queue. Returns its type and data, as msgsnd(2) takes them, and the other messages.
///
/// # Errors
/// [`Error::Length`], also when it is larger than [`MAX_MESSAGE_BYTES`].
pub fn first_message(messages: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let (bytes, rest) = fixed::<u64>(messages)?;
    if bytes > MAX_MESSAGE_BYTES as u64 {
        return Err(Error::Length);
    }
    rest.split_at_checked(size_of::<i64>().saturating_add(bytes as usize))
        .ok_or(Error::Length)
}

/// Splits as many messages from those of a queue as one record takes. Returns these and the others.
///
/// # Errors
/// Those of [`first_message`].
pub fn first_part(messages: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let before = |rest: &[u8]| messages.len().saturating_sub(rest.len());
    let mut rest = messages;
    while !rest.is_empty() {
        let (_, after) = first_message(rest)?;
        if before(after) > PART_BYTES {
            break;
        }
        rest = after;
    }
    messages.split_at_checked(before(rest)).ok_or(Error::Length)
}

/// The limit of a queue that takes these messages. It applies to their bytes and to their number.
///
/// # Errors
/// Those of [`first_message`].
pub fn room_for(mut messages: &[u8]) -> Result<u64, Error> {
    let mut room = 0u64;
    while !messages.is_empty() {
        let (message, rest) = first_message(messages)?;
        let (_, data) = fixed::<i64>(message)?;
        room = room.saturating_add(data.len().max(1) as u64);
        messages = rest;
    }
    Ok(room)
}

/// The segments, one for each line but the first, which names the columns.
pub fn segments(text: &[u8]) -> impl Iterator<Item = SegmentState> + '_ {
    text.split(|b| *b == b'\n').skip(1).filter_map(segment)
}

fn segment(line: &[u8]) -> Option<SegmentState> {
    let mut words = line.split(|b| *b == b' ').filter(|word| !word.is_empty());
    let mut number = |radix: u32| {
        let word = core::str::from_utf8(words.next()?).ok()?;
        i64::from_str_radix(word, radix).ok()
    };
    let (key, id, mode) = (number(10)?, number(10)?, number(8)?);
    let (bytes, creator) = (number(10)?, number(10)?);
    let (_last_user, _users) = (number(10)?, number(10)?);
    let (uid, gid) = (number(10)?, number(10)?);
    Some(SegmentState {
        bytes: bytes.try_into().ok()?,
        id: id.try_into().ok()?,
        // A key is signed.
        key: i32::try_from(key).ok()? as u32,
        mode: mode.try_into().ok()?,
        uid: uid.try_into().ok()?,
        gid: gid.try_into().ok()?,
        creator: creator.try_into().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_of_the_same_second_are_compared_by_their_contents() {
        use zerocopy::IntoBytes;
        let head = |kind: IpcKind, count| IpcObject {
            kind: kind as u32,
            count,
            ..IpcObject::default()
        };
        let one = |value, pid| Semaphore {
            index: 0,
            value,
            pid,
        };
        let set = head(IpcKind::Set, 1);
        let whole = [set.as_bytes(), one(5, 70).as_bytes()].concat();
        assert_eq!(
            set.compare(one(5, 0).as_bytes(), &whole),
            Some(Ordering::Equal)
        );
        assert_eq!(set.compare(one(6, 70).as_bytes(), &whole), None);
        let at = |used| IpcObject { used, ..set }.compare(one(6, 0).as_bytes(), &whole);
        assert_eq!(at([1, 0]), Some(Ordering::Greater));
        assert_eq!(at([-1, 0]), Some(Ordering::Less));
        assert_eq!(at([1, -1]), None);
        let queue = head(IpcKind::Queue, 2);
        let whole = [queue.as_bytes(), b"first, second"].concat();
        assert_eq!(queue.compare(b"first", &whole), Some(Ordering::Equal));
        assert_eq!(queue.compare(b"second", &whole), None);
        assert_eq!(head(IpcKind::Queue, 1).compare(b"first", &whole), None);
    }

    #[test]
    fn messages_have_their_sizes() {
        let message = |bytes: u64, data: &[u8]| [&bytes.to_le_bytes(), &[7; 8], data].concat();
        let two = [message(2, b"hi"), message(0, b"")].concat();
        assert_eq!(room_for(&two), Ok(3));
        let (first, rest) = first_message(&two).unwrap();
        assert_eq!(&first[8..], b"hi");
        assert_eq!(first_message(rest), Ok((&[7; 8][..], &[][..])));
        assert_eq!(first_message(&message(3, b"hi")), Err(Error::Length));
        assert_eq!(first_message(&message(u64::MAX, b"")), Err(Error::Length));
    }

    #[test]
    fn records_have_whole_messages() {
        let bytes = 400_000;
        let one = [&(bytes as u64).to_le_bytes()[..], &vec![7; 8 + bytes]].concat();
        let three = one.repeat(3);
        let (first, rest) = first_part(&three).unwrap();
        assert_eq!((first.len(), rest), (2 * one.len(), &one[..]));
        assert_eq!(first_part(rest), Ok((rest, &[][..])));
        assert_eq!(first_part(&one[..100]), Err(Error::Length));
    }

    #[test]
    fn adjustments_name_semaphores_of_their_set() {
        use zerocopy::IntoBytes;
        let set = IpcObject {
            count: 2,
            ..IpcObject::default()
        };
        let of = |index, value| Semaphore {
            index,
            value,
            pid: 5,
        };
        let good = [of(0, 4), of(1, 0), of(1, -32_768), of(0, 32_767)];
        assert_eq!(
            set.semaphores(good.as_bytes()),
            Ok([&good[..2], &good[2..]])
        );
        assert_eq!(set.semaphores(good[..1].as_bytes()), Err(Error::Length));
        for bad in [of(2, 1), of(0, i32::MIN), of(0, -32_769), of(0, 32_768)] {
            assert_eq!(
                set.semaphores([good[0], good[1], bad].as_bytes()),
                Err(Error::Value)
            );
        }
    }

    #[test]
    fn segments_are_understood() {
        let text = b"       key      shmid perms                  size  cpid  lpid nattch   uid   gid\n\
            -17          3  1600                  4096 163877 163879      2  1000  1001  1000  1000 1797937485 0 5 4096 0\n\
            broken 5\n         0      32772   640 56 7 7 1 0 0 0 0 0 0 0 0 0\n";
        let of = |id, key: i32, mode, bytes, uid, gid, creator| SegmentState {
            bytes,
            id,
            key: key as u32,
            mode,
            uid,
            gid,
            creator,
        };
        let want = [
            of(3, -17, 0o1600, 4096, 1000, 1001, 163_877),
            of(32_772, 0, 0o640, 56, 0, 0, 7),
        ];
        assert!(segments(text).eq(want));
    }
}
