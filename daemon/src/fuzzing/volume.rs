// SPDX-License-Identifier: MIT OR Apache-2.0

//! The record of a volume.

use std::path::{Component, Path};

use unum_volume::Record;

/// A record that an agent would act on must be the same after it is written and read again. Its name must be safe in paths and
/// units, and its mount point must not lead elsewhere.
///
/// # Panics
/// When the input causes harm.
pub fn run(data: &[u8]) {
    if let Some(record) = Record::parse(data) {
        assert!(!record.name.contains(['/', '.', '%', ' ', '\n']));
        assert!(
            Path::new(&record.mount)
                .components()
                .all(|part| part != Component::ParentDir)
        );
        let written = serde_json::to_vec(&record).expect("a record can be written");
        assert_eq!(Record::parse(&written), Some(record));
    }
}
