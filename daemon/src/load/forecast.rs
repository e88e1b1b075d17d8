// SPDX-License-Identifier: MIT OR Apache-2.0

//! Records the load of this machine, and says what it will be.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use tokio::task::{JoinHandle, spawn_blocking};

use super::history::{HOUR, History, QUARTER_MS, Sample};
use super::seasons::Seasons;
use super::stored;
use crate::transport::messages::load::{Load, MAX_DEMAND};

/// A quarter of an hour with fewer samples is a gap. A whole one has 180.
const MIN_SAMPLES: u64 = 30;

/// The proven seasons of each measure of a [`Sample`].
static SEASONS: Mutex<[Option<Seasons>; 2]> = Mutex::new([None, None]);

fn quarter(time_ms: u64) -> usize {
    usize::try_from(time_ms / QUARTER_MS).unwrap_or(0)
}

fn sample(load: &Load) -> Sample {
    let used_mib = load.memory_bytes.saturating_sub(load.available_bytes) >> 20;
    [load.demand, u32::try_from(used_mib).unwrap_or(u32::MAX)]
}

/// Adds the forecasts that count to the present load.
pub(super) fn add_to(load: &mut Load, now_ms: u64) {
    let seasons = SEASONS.lock().unwrap_or_else(PoisonError::into_inner);
    let now = sample(load);
    let expected = |n: usize| {
        Some(
            seasons[n]
                .as_ref()?
                .next_hour(quarter(now_ms), now[n].into()),
        )
    };
    load.expected_demand = expected(0).map(|demand| demand.min(MAX_DEMAND));
    load.expected_available_bytes =
        expected(1).map(|used_mib| load.memory_bytes.saturating_sub(u64::from(used_mib) << 20));
}

/// The usual demand in each hour of the week, from Thursday 00:00 UTC. Empty if the forecast does not count.
pub(crate) fn usual_demand() -> Vec<u32> {
    let seasons = SEASONS.lock().unwrap_or_else(PoisonError::into_inner);
    seasons[0].as_ref().map_or_else(Vec::new, Seasons::hours)
}

/// Collects the samples of an hour. Then it adds them to the file, and renews the seasons.
pub(super) struct Recorder {
    path: PathBuf,
    hour: Option<usize>,
    /// The number of samples in each quarter of that hour, and their sums.
    sums: [(u64, [u64; 2]); HOUR],
    renewal: Option<JoinHandle<()>>,
}

impl Recorder {
    pub(super) fn new(state: &Path) -> Self {
        Self {
            path: stored::path(state, "load.json"),
            hour: None,
            sums: Default::default(),
            renewal: None,
        }
    }

    /// Never waits. While the disk hangs, it blocks one thread, and the hours are lost.
    pub(super) fn add(&mut self, load: &Load, now_ms: u64) {
        let now = quarter(now_ms);
        let before = self.hour.replace(now / HOUR);
        if before != self.hour {
            let quarters = (before.unwrap_or(0) * HOUR..).zip(std::mem::take(&mut self.sums));
            let means = Vec::from_iter(quarters.filter_map(|(quarter, (count, sums))| {
                let mean = |sum: u64| u32::try_from(sum / count).unwrap_or(u32::MAX);
                (count >= MIN_SAMPLES).then(|| (quarter, sums.map(mean)))
            }));
            if self.renewal.as_ref().is_none_or(JoinHandle::is_finished) {
                let path = self.path.clone();
                self.renewal = Some(spawn_blocking(move || renew(&path, &means, now)));
            }
        }
        let (count, sums) = &mut self.sums[now % HOUR];
        *count += 1;
        for (sum, value) in sums.iter_mut().zip(sample(load)) {
            *sum += u64::from(value);
        }
    }
}

fn renew(path: &Path, means: &[(usize, Sample)], now: usize) {
    let mut history: History = stored::read(path);
    for (quarter, mean) in means {
        history.add(*quarter, *mean);
    }
    let seasons = history
        .series(now)
        .map(|series| Seasons::proven(&series, now));
    *SEASONS.lock().unwrap_or_else(PoisonError::into_inner) = seasons;
    if !means.is_empty()
        && let Err(e) = stored::write(path, &history)
    {
        tracing::warn!("cannot write {}: {e}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_nightly_job_is_foreseen_across_restarts() {
        const HOUR_MS: u64 = 3_600_000;
        let state = tempfile::tempdir().unwrap();
        let at = |ms: u64| {
            let runs = u32::from(ms / HOUR_MS % 24 == 2);
            Load {
                demand: 4000 * runs,
                memory_bytes: 8 << 30,
                available_bytes: u64::from(7 - 4 * runs) << 30,
                ..Load::default()
            }
        };
        for hours in [0..60, 60..122] {
            let mut recorder = Recorder::new(state.path());
            for ms in (hours.start * HOUR_MS..hours.end * HOUR_MS).step_by(5000) {
                recorder.add(&at(ms), ms);
                if let Some(renewal) = recorder.renewal.take() {
                    renewal.await.unwrap();
                }
            }
        }
        let mut load = at(0);
        add_to(&mut load, 122 * HOUR_MS - 1);
        assert_eq!(load.expected_demand, Some(4000));
        assert_eq!(load.expected_available_bytes, Some(3 << 30));
        assert_eq!(usual_demand()[..4], [0, 0, 4000, 0]);
    }
}
