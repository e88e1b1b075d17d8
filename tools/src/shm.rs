// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl shm`, which shows the memory that programs on different nodes share, and what it costs.
//!
//! It asks the file system, and not the daemon. So users see the figures of those segments that they may read.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde::Serialize;
use ssi::dsm::wire::{
    Attributes, COPIES, FIGURES, FIGURES_OF, Figures, MOUNT_POINT, PAGE_BYTES, UNNAMED,
};
use ssi::proto::id::MAX_NODE;
use ssi::proto::wire::split;
use unum_api::session::has_common_shm;
use unum_pod_commands::units::seconds;

use crate::fail::Fail;
use crate::out::{self, Output, Show};

/// Number of segments that `top` shows.
const BUSIEST: usize = 20;

/// `ssictl shm`.
#[derive(Debug, Subcommand)]
pub(crate) enum ShmCommand {
    /// List the segments, and the nodes that have them
    Ls(Show),
    /// Show what each node has of a segment, and the pages that they wait for most
    Stat(Stat),
    /// Watch the segments whose pages move most
    Top(Top),
    /// Create an empty segment, also one that survives the loss of a node
    Create(Create),
}

/// `ssictl shm create`.
#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Its name in /dev/shm
    name: PathBuf,
    /// With 2, each node that uses it saves what it writes on another such node
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=2))]
    copies: Option<u8>,
}

/// `ssictl shm stat`.
#[derive(Args, Debug)]
pub(crate) struct Stat {
    /// Its name as `ssictl shm ls` shows it, or a path such as /proc/PID/fd/3
    name: PathBuf,
    /// Format of the output
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

/// `ssictl shm top`.
#[derive(Args, Debug)]
pub(crate) struct Top {
    /// Time between two looks
    #[arg(short, long, value_name = "DURATION", default_value_t = 2, value_parser = seconds(1..=3600_u64))]
    delay: u64,
    /// End after this many tables
    #[arg(short = 'n', long, value_name = "COUNT")]
    iterations: Option<u64>,
    /// Format of the output
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

impl ShmCommand {
    pub(crate) fn output(&self) -> Output {
        match self {
            Self::Ls(a) => a.output,
            Self::Stat(a) => a.output,
            Self::Top(a) => a.output,
            Self::Create(_) => Output::Text,
        }
    }
}

#[derive(Debug, Serialize)]
struct Segment {
    name: String,
    id: u64,
    uid: u32,
    bytes: u64,
    /// Empty if the caller may not read it.
    nodes: Vec<Member>,
}

#[derive(Debug, Serialize)]
struct Member {
    node: u16,
    leader: bool,
    copies: u16,
    open_files: u32,
    shared_pages: u64,
    modified_pages: u64,
    lost_pages: u64,
    unsaved_pages: u64,
    faults: u64,
    pages_received: u64,
    pages_sent: u64,
    hot: Vec<Hot>,
}

/// A page that the programs of a node have waited for.
#[derive(Debug, Serialize)]
struct Hot {
    offset: u64,
    waits: u64,
}

/// What a segment has cost between two looks.
#[derive(Debug, Serialize)]
struct Rate<'a> {
    name: &'a str,
    faults_per_s: u64,
    transfers_per_s: u64,
    /// The page for which nodes have waited most, and these nodes.
    hottest_offset: Option<u64>,
    hottest_nodes: Vec<u16>,
}

impl From<&Figures> for Member {
    fn from(f: &Figures) -> Self {
        let hot = f
            .hot
            .iter()
            .filter(|hot| hot.waits.get() != 0)
            .map(|hot| Hot {
                offset: hot.page.get().saturating_mul(PAGE_BYTES as u64),
                waits: hot.waits.get(),
            });
        Self {
            node: f.node.get(),
            leader: f.is_leader.get() != 0,
            copies: f.copies.get(),
            open_files: f.users.get(),
            shared_pages: f.shared.get(),
            modified_pages: f.modified.get(),
            lost_pages: f.lost.get(),
            unsaved_pages: f.unsaved.get(),
            faults: f.faults.get(),
            pages_received: f.received.get(),
            pages_sent: f.sent.get(),
            hot: hot.collect(),
        }
    }
}

impl Segment {
    fn sum(&self, count: impl Fn(&Member) -> u64) -> u64 {
        self.nodes.iter().map(count).sum()
    }

    /// For each page that nodes have waited for since `before`: these nodes, and how often. The most contended one comes first.
    fn contended(&self, before: Option<&Segment>) -> Vec<(u64, Vec<(u16, u64)>)> {
        let mut pages = BTreeMap::<u64, Vec<(u16, u64)>>::new();
        for member in &self.nodes {
            let earlier = before.and_then(|b| b.nodes.iter().find(|m| m.node == member.node));
            for hot in &member.hot {
                let same = earlier.and_then(|m| m.hot.iter().find(|h| h.offset == hot.offset));
                if let waits @ 1.. = hot.waits.saturating_sub(same.map_or(0, |h| h.waits)) {
                    pages
                        .entry(hot.offset)
                        .or_default()
                        .push((member.node, waits));
                }
            }
        }
        let mut pages: Vec<_> = pages.into_iter().collect();
        pages.sort_by_key(|(_, nodes)| std::cmp::Reverse(nodes.iter().map(|n| n.1).sum::<u64>()));
        pages
    }
}

/// Runs a command.
pub(crate) fn run(command: &ShmCommand) -> Result<(), Fail> {
    if !has_common_shm() {
        let hint = "set `common_shm = true` in /etc/ssid/ssid.toml of each node, and run `systemctl reload ssid`";
        return Err(Fail::said("this node shares no memory with others", hint));
    }
    match command {
        ShmCommand::Ls(a) => list(a.output),
        ShmCommand::Stat(a) => stat(a),
        ShmCommand::Top(a) => top(a),
        ShmCommand::Create(a) => create(a),
    }
}

/// Outside of a session, /dev/shm is that of the machine.
fn path_of(name: &Path) -> PathBuf {
    Path::new(MOUNT_POINT).join(name.strip_prefix("/dev/shm").unwrap_or(name))
}

fn create(a: &Create) -> Result<(), Fail> {
    let (path, shown) = (path_of(&a.name), a.name.to_string_lossy());
    let fail = |e: io::Error, hint| {
        Fail::said(format!("cannot create {}: {e}", shown.escape_debug()), hint)
    };
    if !path.starts_with(MOUNT_POINT) || path.components().any(|part| part == Component::ParentDir)
    {
        return Err(fail(io::Error::other("it is not in /dev/shm"), ""));
    }
    let file = fs::File::create_new(&path).map_err(|e| fail(e, ""))?;
    let Some(copies) = a.copies else {
        return Ok(());
    };
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::fsetxattr(&file, COPIES, copies.to_string().as_bytes(), flags).map_err(|e| {
        // Nobody shall take it for one with that many copies.
        let _ = fs::remove_file(&path);
        fail(e.into(), "create it before any program opens it")
    })
}

/// The members whose figures are in this extended attribute of a file.
fn members(path: &Path, attribute: &str) -> io::Result<Vec<Member>> {
    let mut buffer = vec![0; usize::from(MAX_NODE) * size_of::<Figures>()];
    let length = rustix::fs::getxattr(path, attribute, &mut buffer[..])?;
    let records = buffer[..length].chunks(size_of::<Figures>());
    let mut all: Vec<Member> = records
        .filter_map(|r| Some(split::<Figures>(r).ok()?.0.into()))
        .collect();
    all.sort_by_key(|member| member.node);
    Ok(all)
}

fn segment(path: &Path, nodes: Vec<Member>) -> io::Result<Segment> {
    let found = fs::metadata(path)?;
    Ok(Segment {
        name: path
            .strip_prefix(MOUNT_POINT)
            .unwrap_or(path)
            .to_string_lossy()
            .into_owned(),
        id: found.ino(),
        uid: found.uid(),
        bytes: found.len(),
        nodes,
    })
}

/// The caller's segments on this node to which no path below the mount point leads, without their members. Each has the name of its
/// alias, or else `#` and its ID.
fn unnamed() -> impl Iterator<Item = Segment> {
    let next = |after: u64| {
        let mut buffer = [0; 512];
        let length =
            rustix::fs::getxattr(MOUNT_POINT, format!("{UNNAMED}{after}"), &mut buffer[..]).ok()?;
        let (attributes, alias) = split::<Attributes>(&buffer[..length]).ok()?;
        let id = attributes.id.get();
        Some(Segment {
            name: match alias {
                [] => format!("#{id}"),
                _ => String::from_utf8_lossy(alias).into_owned(),
            },
            id,
            uid: attributes.uid.get(),
            bytes: attributes.size.get(),
            nodes: Vec::new(),
        })
    };
    std::iter::successors(next(0), move |last| next(last.id))
}

/// Adds the members to one of those.
fn with_members(s: Segment) -> io::Result<Segment> {
    let nodes = members(Path::new(MOUNT_POINT), &format!("{FIGURES_OF}{}", s.id))?;
    Ok(Segment { nodes, ..s })
}

/// Whether this is the alias of a segment in the /dev/shm of the machine.
fn is_alias(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let common = device(Path::new(MOUNT_POINT));
    path.starts_with("/dev/shm")
        && device(path) == common
        && device(Path::new("/dev/shm")) != common
}

/// The segment that a user means by this name.
fn find(name: &Path) -> io::Result<Segment> {
    let at = |path: &Path| segment(path, members(path, FIGURES)?);
    if is_alias(name) {
        // This node need not hold it. Only an open file has the extended attributes of the segment.
        let file = fs::File::open(name)?;
        let found = at(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())))?;
        let name = name.to_string_lossy().into_owned();
        return Ok(Segment { name, ..found });
    }
    let is_it =
        |s: &Segment| name == Path::new(&s.name) || name == Path::new(&format!("#{}", s.id));
    at(&path_of(name)).or_else(|e| unnamed().find(is_it).map_or(Err(e), with_members))
}

/// All segments that have names, and the caller's others on this node. Those that go meanwhile are left out, and so are directories of other users.
fn all() -> Result<Vec<Segment>, Fail> {
    let top = fs::read_dir(MOUNT_POINT).map_err(|e| Fail::unreadable(MOUNT_POINT, &e))?;
    let mut entries: Vec<_> = top.flatten().collect();
    let mut all = Vec::new();
    while let Some(entry) = entries.pop() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            entries.extend(fs::read_dir(path).into_iter().flatten().flatten());
        } else {
            all.extend(segment(&path, members(&path, FIGURES).unwrap_or_default()));
        }
    }
    all.extend(unnamed().flat_map(with_members));
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

fn named(nodes: impl Iterator<Item = u16>) -> String {
    nodes
        .map(|node| format!("n{node}"))
        .collect::<Vec<_>>()
        .join(",")
}

fn list(output: Output) -> Result<(), Fail> {
    let segments = all()?;
    if output == Output::Json {
        return out::json(&serde_json::json!({ "segments": segments }));
    }
    let mut table = out::table(
        ["NAME", "USER", "BYTES", "NODES", "FAULTS", "TRANSFERS"],
        &[2, 4, 5],
    );
    let mut users = std::collections::BTreeMap::new();
    for s in &segments {
        let user = users
            .entry(s.uid)
            .or_insert_with(|| crate::names::of_user(s.uid))
            .clone();
        let count = |count: u64| {
            if s.nodes.is_empty() {
                "-".to_owned()
            } else {
                count.to_string()
            }
        };
        table.add_row([
            s.name.escape_debug().to_string(),
            user.unwrap_or_else(|| s.uid.to_string()),
            s.bytes.to_string(),
            named(s.nodes.iter().map(|m| m.node)),
            count(s.sum(|m| m.faults)),
            count(s.sum(|m| m.pages_received)),
        ]);
    }
    out::print(&table)
}

fn stat(a: &Stat) -> Result<(), Fail> {
    let shown = a.name.to_string_lossy().escape_debug().to_string();
    let s = find(&a.name).map_err(|e| {
        let kinds = [rustix::io::Errno::NODATA, rustix::io::Errno::NOTSUP];
        match rustix::io::Errno::from_io_error(&e).is_some_and(|e| kinds.contains(&e)) {
            true => Fail::said(
                format!("{shown} is no segment"),
                "`ssictl shm ls` lists them",
            ),
            false => Fail::unreadable(&shown, &e),
        }
    })?;
    if a.output == Output::Json {
        return out::json(&s);
    }
    out::line(&format!(
        "{}: {} bytes, segment {}",
        s.name.escape_debug(),
        s.bytes,
        s.id
    ))?;
    let header = [
        "NODE", "OPEN", "SHARED", "MODIFIED", "LOST", "FAULTS", "RECEIVED", "SENT",
    ];
    let mut table = out::table(header, &[1, 2, 3, 4, 5, 6, 7]);
    for m in &s.nodes {
        let counts = [
            m.open_files.into(),
            m.shared_pages,
            m.modified_pages,
            m.lost_pages,
            m.faults,
            m.pages_received,
            m.pages_sent,
        ];
        let node = format!("n{}{}", m.node, if m.leader { " (leader)" } else { "" });
        table.add_row(
            [node]
                .into_iter()
                .chain(counts.map(|count| count.to_string())),
        );
    }
    out::print(&table)?;
    if s.nodes.iter().any(|m| m.copies > 1) {
        out::line(&match s.nodes.len() {
            1 => "two copies, but only once another node has it open".to_owned(),
            _ => format!(
                "two copies; pages that have only one now: {}",
                s.sum(|m| m.unsaved_pages)
            ),
        })?;
    }
    for (offset, nodes) in s.contended(None).iter().take(ssi::dsm::wire::HOT_PAGES) {
        let waits: Vec<_> = nodes
            .iter()
            .map(|(node, waits)| format!("n{node} {waits}"))
            .collect();
        out::line(&format!(
            "waits for the page at {offset:#x}: {}",
            waits.join(", ")
        ))?;
    }
    Ok(())
}

/// The busiest segments between two looks.
fn rates<'a>(now: &'a [Segment], before: &[Segment], passed: Duration) -> Vec<Rate<'a>> {
    let before: BTreeMap<u64, &Segment> = before.iter().map(|s| (s.id, s)).collect();
    let ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX).max(1);
    let rate = |s: &'a Segment| {
        let earlier = before.get(&s.id).copied();
        let per_s = |count: fn(&Member) -> u64| {
            s.sum(count)
                .saturating_sub(earlier.map_or(0, |e| e.sum(count)))
                .saturating_mul(1000)
                .div_ceil(ms)
        };
        let hottest = s.contended(earlier).into_iter().next();
        Rate {
            name: &s.name,
            faults_per_s: per_s(|m| m.faults),
            transfers_per_s: per_s(|m| m.pages_received),
            hottest_offset: hottest.as_ref().map(|page| page.0),
            hottest_nodes: hottest
                .iter()
                .flat_map(|page| &page.1)
                .map(|n| n.0)
                .collect(),
        }
    };
    let mut rates: Vec<Rate> = now.iter().map(rate).collect();
    rates.sort_by_key(|r| std::cmp::Reverse((r.faults_per_s, r.transfers_per_s)));
    rates.truncate(BUSIEST);
    rates
}

fn top(a: &Top) -> Result<(), Fail> {
    let (mut before, mut looked) = (all()?, Instant::now());
    for _ in 0..a.iterations.unwrap_or(u64::MAX) {
        thread::sleep(Duration::from_secs(a.delay));
        let now = all()?;
        let rates = rates(
            &now,
            &before,
            std::mem::replace(&mut looked, Instant::now()).elapsed(),
        );
        if a.output == Output::Json {
            out::json(&serde_json::json!({ "segments": rates }))?;
        } else {
            let mut table = out::table(
                [
                    "NAME",
                    "FAULTS/S",
                    "TRANSFERS/S",
                    "HOTTEST PAGE",
                    "WANTED BY",
                ],
                &[1, 2, 3],
            );
            for r in &rates {
                table.add_row([
                    r.name.escape_debug().to_string(),
                    r.faults_per_s.to_string(),
                    r.transfers_per_s.to_string(),
                    r.hottest_offset
                        .map_or_else(|| "-".to_owned(), |offset| format!("{offset:#x}")),
                    named(r.hottest_nodes.iter().copied()),
                ]);
            }
            // Clears the screen.
            out::bytes(if io::stdout().is_terminal() {
                b"\x1b[H\x1b[2J"
            } else {
                b""
            })?;
            out::print(&table)?;
        }
        before = now;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment whose nodes have waited so often for its first two pages.
    fn waited(waits: [[u64; 2]; 2]) -> Segment {
        let member = |(node, waits): (u16, [u64; 2])| {
            let mut f = Figures {
                node: node.into(),
                faults: (waits[0] + waits[1]).into(),
                ..Figures::default()
            };
            for (page, hot) in f.hot.iter_mut().enumerate().take(2) {
                (hot.page, hot.waits) = ((page as u64).into(), waits[page].into());
            }
            Member::from(&f)
        };
        Segment {
            name: "counter".to_owned(),
            id: 7,
            uid: 0,
            bytes: 8192,
            nodes: (1..).zip(waits).map(member).collect(),
        }
    }

    #[test]
    fn the_hottest_page_is_that_of_the_last_interval() {
        let (before, now) = (
            [waited([[900, 0], [900, 0]])],
            [waited([[901, 0], [900, 19]])],
        );
        assert_eq!(now[0].contended(None)[0], (0, vec![(1, 901), (2, 900)]));
        let rates = rates(&now, &before, Duration::from_secs(2));
        assert_eq!(rates[0].faults_per_s, 10);
        assert_eq!(
            (rates[0].hottest_offset, &rates[0].hottest_nodes[..]),
            (Some(4096), &[2][..])
        );
    }
}
