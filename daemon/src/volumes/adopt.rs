// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the cluster the record of a volume back, after the restore of a backup from before its creation or its last change.

use std::path::Path;

use unum_api::volume::Volume;
use unum_volume::{Phase, Record, View, is_name};

use super::create::must_not_clash;
use super::{Known, Named, Result, number, removals, unfit};
use crate::this_node::blocking;

impl Named<'_> {
    /// Only the server is sure to have the last record.
    pub(crate) async fn adopt(self) -> Result<Volume> {
        let (state, name) = (self.node.membership()?.read().await?, self.name.to_owned());
        let look = move || {
            let view = View::read(Some(&name).filter(|name| is_name(name))?)?;
            Some((
                view,
                Path::new(&format!("/run/unum-volume-{name}/pid")).exists(),
            ))
        };
        let found = blocking(look).await?.filter(|(view, _)| {
            view.record.phase == Phase::Ready
                && !removals::is_removed(&state, &view.record)
                && (removals::lacks_record(&state, view) || removals::is_newer(&state, view))
        });
        let (view, serves) = found.ok_or_else(|| {
            unfit(format!(
                "this node has no volume {} of which the cluster lacks the record",
                self.name.escape_debug()
            ))
        })?;
        let is_last = view.record.is_stopped && view.record.server == view.own;
        if view.record.source.is_none() && !(serves || is_last)
            || view.own != number(self.node.own())
        {
            return Err(unfit(format!(
                "run this on the node that serves it, which was n{}",
                view.record.server
            )));
        }
        let record = Record {
            question: None,
            wanted: None,
            ..view.record
        };
        must_not_clash(&state, &record)?;
        let revision = Known::of(&state, self.name).map_or(0, |known| known.revision);
        self.write(revision, &record).await?;
        let lack = |known: &Known| known.straggler(|_| true);
        Ok(self.wait(lack).await?.shown())
    }
}
