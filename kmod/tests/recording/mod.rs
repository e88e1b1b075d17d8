// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Compares the frames and records that the file of a release lists with its recording.

use ssi::image;
use ssi::proto::wire;
use zerocopy::{FromBytes, IntoBytes};

use super::{frames, records, RECORDING, VERSION};

pub fn value<T: FromBytes>(name: &str) -> T {
    let seed = name.bytes().fold(0u8, |sum, b| sum.wrapping_mul(31) ^ b);
    let bytes = Vec::from_iter((0..size_of::<T>()).map(|at| seed.wrapping_add(at as u8)));
    T::read_from_bytes(&bytes).unwrap()
}

pub trait Sample {
    fn sample() -> Self;
}

/// Stands for a part that has no fixed length.
pub type Data = [u8; 5];

impl<const N: usize> Sample for [u8; N] {
    fn sample() -> Self {
        value("data")
    }
}

/// The fields of each type, but for padding. Those after a comma have fields of their own.
macro_rules! samples {
    ($($of:ty: $($field:ident)* $(, $nested:ident)*;)*) => {$(
        impl Sample for $of {
            fn sample() -> Self {
                let mut sample = Self::new_zeroed();
                $(sample.$field = value(stringify!($field));)*
                $(sample.$nested = Sample::sample();)*
                sample
            }
        }
    )*};
}

macro_rules! bodies {
    ($of:ident; $($kind:ident: $($part:ty),*;)*) => {
        vec![$(($of::Kind::$kind, <[&[u8]]>::concat(&[$(<$part>::sample().as_bytes()),*]))),*]
    };
}

/// A line for each frame and each record.
pub fn written() -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|b| format!("{b:02x}")));
    let mut text = "# SPDX-License-Identifier: GPL-2.0-only OR MIT\n".to_owned();
    for (kind, body) in frames() {
        let header = wire::Header::new(VERSION, kind, body.len() as u32, kind.numbered().into(), 2);
        text += &format!("frame {kind:?} {}{}\n", hex(header.as_bytes()), hex(&body));
    }
    for (kind, body) in records() {
        let head = image::Head {
            kind: kind as u32,
            len: body.len() as u32,
        };
        let mut bytes = [head.as_bytes(), &body].concat();
        bytes.resize(image::record_bytes(body.len()), 0);
        text += &format!("record {kind:?} {}\n", hex(&bytes));
    }
    text
}

/// The bytes of all recorded lines that begin with this word.
fn recorded(word: &str) -> Vec<u8> {
    let text = std::fs::read_to_string(RECORDING).unwrap();
    let lines = text.lines().filter(|line| line.starts_with(word));
    let hex = String::from_iter(lines.filter_map(|line| line.rsplit(' ').next()));
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn the_same_bytes_are_written() {
    let recorded = std::fs::read_to_string(RECORDING).unwrap();
    for (now, then) in written().split('\n').zip(recorded.split('\n')) {
        assert_eq!(now, then);
    }
}

#[test]
fn its_frames_are_read() {
    let stream = recorded("frame");
    let mut rest = &stream[..];
    for (kind, body) in frames() {
        let (header, after) = wire::split::<wire::Header>(rest).unwrap();
        assert_eq!(header.check(VERSION), Ok((kind, body.len())));
        rest = after.strip_prefix(&body[..]).unwrap();
    }
}

#[test]
fn its_image_is_read() {
    let bytes = recorded("record");
    let mut image = image::Records::new(&bytes);
    for (kind, body) in records() {
        assert_eq!(image.next_record(), Ok(Some((kind, &body[..]))));
    }
}
