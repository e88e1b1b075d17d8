// SPDX-License-Identifier: MIT OR Apache-2.0

//! The programs and libraries that a process has loaded, and of which its target has another version or none. It takes copies of
//! these along. But what it loads later is the target's, and may not fit.

use std::collections::BTreeSet;

use super::add_note;
use crate::transport::messages::File;

const OF_SOFTWARE: [&str; 2] = ["/usr/", "/opt/"];
const MAX_NAMED: usize = 3;

/// Their paths.
#[derive(Clone, Debug, Default)]
pub struct OtherVersions(BTreeSet<String>);

impl OtherVersions {
    /// Finds them among the files that the target has compared, also those that an upgrade has replaced here.
    pub fn among(files: &[File], equal: &[bool]) -> Self {
        let differ = files
            .iter()
            .zip(equal)
            .filter(|(file, is_equal)| !**is_equal && !file.sha256.is_empty());
        let paths = differ.map(|(file, _)| String::from_utf8_lossy(&file.path).into_owned());
        Self(
            paths
                .filter(|path| OF_SOFTWARE.iter().any(|top| path.starts_with(top)))
                .collect(),
        )
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Names them at the end of a note.
    pub fn add_to(&self, mut note: String) -> String {
        if self.0.is_empty() {
            return note;
        }
        let mut names = Vec::from_iter(self.0.iter().take(MAX_NAMED).cloned());
        let more = self.count() - names.len();
        names.extend((more > 0).then(|| format!("and {more} more")));
        let text = format!("that node lacks the loaded version of {}", names.join(", "));
        add_note(&mut note, &text);
        note
    }
}
