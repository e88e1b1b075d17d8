// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;
use proptest::prelude::*;

fn attrs(fill: Fill<'_>) -> Vec<u8> {
    let mut buffer = vec![0; 4096];
    let mut w = Writer::new(&mut buffer);
    fill(&mut w).unwrap();
    w.finish().to_vec()
}

#[test]
fn events_are_understood() {
    let payload = attrs(&|w| {
        w.u32(Attr::Peer, 2)?;
        w.u32(Attr::Class, 1)?;
        w.u32(Attr::Errno, 104)
    });
    let peer = NodeId::new(2).unwrap();
    assert_eq!(
        event(Cmd::LinkDown as u8, &payload),
        Ok(Some(Event::LinkDown {
            peer,
            class: Class::Memory,
            errno: 104
        }))
    );
    assert_eq!(
        event(Cmd::Renew as u8, &payload),
        Ok(Some(Event::Renew {
            peer,
            class: Class::Memory
        }))
    );
    assert!(event(Cmd::Migrated as u8, &payload).is_err());
    assert_eq!(event(200, &payload), Ok(None));
}

#[test]
fn a_failed_migration_has_a_reason_and_a_text() {
    let text = |step: &str| {
        let payload = attrs(&|w| {
            w.u64(Attr::Token, 9)?;
            w.u32(Attr::Errno, 5)?;
            w.u32(Attr::Reason, Reason::TargetRefused as u32)?;
            w.bytes(Attr::Text, step.as_bytes())
        });
        let Ok(Some(Event::Migrated {
            token: 9,
            outcome: Err(r),
        })) = event(Cmd::Migrated as u8, &payload)
        else {
            panic!("not understood");
        };
        assert_eq!(r.reason, Reason::TargetRefused);
        r.text
    };
    let error = std::io::Error::from_raw_os_error(5).to_string();
    assert_eq!(text(""), error);
    let step = "it could not open the files";
    assert_eq!(text(step), format!("{step}: {error}"));
}

#[derive(Debug)]
struct Endless;

impl Channel for Endless {
    fn request(&self, cmd: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        assert_eq!(cmd, Cmd::Ps);
        let record = ProcRecord::read_from_bytes(&[1; size_of::<ProcRecord>()]).unwrap();
        Ok(attrs(&|w| {
            w.bytes(Attr::Procs, [record, record].as_bytes())
        }))
    }
}

#[tokio::test]
async fn a_list_without_end_ends() {
    let list = Kmod::with(Arc::new(Endless)).processes().await.unwrap();
    assert_eq!(list.len(), 1);
}

/// Has records for the PIDs from 1 to this one.
#[derive(Debug)]
struct UpTo(usize);

impl Channel for UpTo {
    fn request(&self, _: Cmd, asked: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        let last = Attrs::parse(&asked).unwrap().u32(Attr::Pid).unwrap();
        let pids = (last + 1..=u32::try_from(self.0).unwrap()).take(uapi::MAX_PROCS);
        let mut record = ProcRecord::read_from_bytes(&[1; size_of::<ProcRecord>()]).unwrap();
        let records = Vec::from_iter(pids.map(|pid| {
            record.pid = pid.into();
            record
        }));
        let mut buffer = vec![0; REQUEST_BYTES];
        let mut w = Writer::new(&mut buffer);
        w.bytes(Attr::Procs, records.as_slice().as_bytes()).unwrap();
        Ok(w.finish().to_vec())
    }
}

#[tokio::test]
async fn a_list_is_complete_or_fails() {
    let many = Kmod::with(Arc::new(UpTo(2 * MAX_PROCESSES)));
    assert_eq!(many.processes().await.unwrap().len(), 2 * MAX_PROCESSES);
    let too_many = Kmod::with(Arc::new(UpTo(MAX_RECORDS + 1)));
    assert!(matches!(too_many.processes().await, Err(Error::TooMany)));
}

/// Finds a memory locked so many times.
#[derive(Debug)]
struct Locked(std::sync::Mutex<std::ops::Range<usize>>);

impl Channel for Locked {
    fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        let refusal = attrs(&|w| w.u32(Attr::Reason, Reason::Unreachable as u32));
        Ok(self
            .0
            .lock()
            .unwrap()
            .next()
            .map_or_else(Vec::new, |_| refusal))
    }
}

#[tokio::test]
async fn a_locked_memory_is_examined_again_for_a_while() {
    for times in [0, MAX_EXAMINATIONS - 1, MAX_EXAMINATIONS] {
        let module = Kmod::with(Arc::new(Locked((0..times).into())));
        let judged = module.why((7, &[], &[]), None, &[], &[]).await;
        assert_eq!(judged.is_ok(), times < MAX_EXAMINATIONS, "{judged:?}");
    }
}

#[derive(Debug)]
struct Newer;

impl Channel for Newer {
    fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        Ok(attrs(&|w| w.u32(Attr::Version, 77)))
    }
}

#[tokio::test]
async fn another_version_is_refused_by_both_numbers() {
    let node = NodeId::new(1).unwrap();
    let e = Kmod::with(Arc::new(Newer))
        .hello(node, Lease::first(Duration::from_secs(13)))
        .await
        .unwrap_err()
        .to_string();
    assert!(
        e.contains("77") && e.contains(&format!("version {}", uapi::VERSION)),
        "{e}"
    );
}

/// A module that speaks this version of the protocol, but another version between modules.
#[derive(Debug)]
struct Ours;

impl Channel for Ours {
    fn request(&self, _: Cmd, asked: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        // A request with the right version would make this machine a node.
        let asked = Attrs::parse(&asked).unwrap().u32(Attr::Version).unwrap();
        assert_ne!(asked, u32::from(uapi::VERSION));
        Ok(attrs(&|w| {
            w.u32(Attr::Version, u32::from(uapi::VERSION))?;
            w.u32(Attr::Wire, 99)
        }))
    }
}

#[tokio::test]
async fn the_module_says_what_it_speaks_to_others() {
    let told = Kmod::with(Arc::new(Ours)).ask_versions().await;
    assert_eq!(told.unwrap(), (uapi::VERSION.into(), 99));
    let other = Kmod::with(Arc::new(Newer)).ask_versions().await;
    assert!(matches!(other, Err(Error::Version { module: 77, .. })));
}

/// A module that accepts a Hello only with this version.
#[derive(Debug)]
struct Speaks(u32);

impl Channel for Speaks {
    fn request(&self, _: Cmd, asked: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        let asked = Attrs::parse(&asked).unwrap().u32(Attr::Version).unwrap();
        Ok(attrs(&|w| {
            if asked == self.0 {
                w.u32(Attr::Node, 1)?;
            }
            w.u32(Attr::Version, self.0)?;
            w.u32(Attr::Wire, 6)?;
            w.u32(Attr::OldestWire, 5)
        }))
    }
}

#[tokio::test]
async fn the_module_of_the_last_release_is_accepted_but_no_older_one() {
    let (oldest, newest) = (u32::from(uapi::OLDEST_VERSION), u32::from(uapi::VERSION));
    for (version, works) in [(oldest - 1, false), (oldest, true), (newest, true)] {
        let mut module = Kmod::with(Arc::new(Speaks(version)));
        let lease = Lease::first(Duration::from_secs(13));
        let greeted = module.hello(NodeId::new(1).unwrap(), lease).await;
        assert_eq!(greeted.is_ok(), works, "{version}");
        assert_eq!(module.version() == version, works, "{version}");
    }
}

proptest! {
    #[test]
    fn garbage_never_panics(cmd in 30u8..40, bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = event(cmd, &bytes);
        let _ = verdict(Cmd::Why, &bytes);
    }
}
