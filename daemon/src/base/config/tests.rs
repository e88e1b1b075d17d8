// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tests of the configuration file.

use super::*;

fn parse(text: &str) -> Result<Config, Error> {
    Config::parse(Path::new("ssid.toml"), text)
}

fn refused(text: &str) -> String {
    format!("{:?}", parse(text).unwrap_err())
}

#[test]
fn defaults() {
    let c = parse("").unwrap();
    assert_eq!((c.port, c.state), (DEFAULT_PORT, DEFAULT_STATE.into()));
    assert_eq!(c.peer_dead_after, Duration::from_secs(5));
    assert_eq!(c.socket, Path::new(DEFAULT_SOCKET));
    assert_eq!(c.metrics, Some(DEFAULT_METRICS.parse().unwrap()));
    assert_eq!(parse("metrics = \"off\"").unwrap().metrics, None);
}

#[test]
fn features_are_on_unless_switched_off() {
    let all_on = parse("").unwrap();
    assert!(all_on.switched_off.is_empty());
    let some = parse("[features]\nstore = true\nimage_files = false\nebpf = false").unwrap();
    assert_eq!(
        some.switched_off,
        [Feature::ImageFiles, Feature::Ebpf].into()
    );
    assert_eq!(all_on.fixed_changes(&some), ["features.ebpf"]);
    assert!(refused("features.colour = false").contains("image_files"));
    assert!(refused("features.store = \"off\"").contains("boolean"));
}

#[test]
fn an_address_may_have_a_port() {
    let is = |text: &str, want: &str| address(text, 7400) == Some(want.parse().unwrap());
    assert!(is("10.0.0.1", "10.0.0.1:7400") && is("10.0.0.1:99", "10.0.0.1:99"));
    assert!(is("::1", "[::1]:7400") && is("[::1]:9", "[::1]:9"));
    assert_eq!(address("nowhere", 7400), None);
}

#[test]
fn what_only_a_start_changes_is_named() {
    let old = parse("").unwrap();
    let changed = |text: &str| old.fixed_changes(&parse(text).unwrap());
    assert_eq!(changed(""), [""; 0]);
    assert_eq!(changed("log = \"debug\""), [""; 0]);
    assert_eq!(changed("port = 7"), ["port"]);
    let both = "state = \"/s\"\naudit = \"/a\"";
    assert_eq!(changed(both), ["state", "audit"]);
}

#[test]
fn what_does_not_fit_is_named() {
    assert!(refused("colour = 1").contains("colour"));
    assert!(refused("nodes = []").contains("nodes"));
    assert!(refused("port = 0").contains("no port"));
    assert!(refused("common_tmp = \"tmp\"").contains("absolute"));
    assert!(refused("common_tmp = \"/tmp/all\"").contains("outside"));
    assert!(refused("peer_dead_after_s = 1").contains("peer_dead_after_s"));
    assert!(refused("certificate_life_s = 5").contains("certificate_life_s"));
    assert!(refused("finish_upgrade_after_s = 0").contains("finish_upgrade_after_s"));
    assert!(refused("metrics = \"here\"").contains("neither"));
    assert!(refused("ports.nodes = 0").contains("different"));
    assert!(refused("ports.nodes = 340").contains("different"));
    let guests = |text: &str| refused(&format!("[guests]\n{text}"));
    assert!(guests("uids = [\"9-5\"]").contains("no range"));
    assert!(guests("uids = []").contains("empty"));
    assert!(guests("hosts = true").contains("hosts"));
    if !cfg!(feature = "bench") {
        assert!(refused("plain_links = true").contains("plain_links"));
    }
}

#[test]
fn released_settings_remain() {
    let mut file = serde_json::json!(File::default());
    // A later key of a released section is a fact of its own.
    for later in [
        "guests.sudo_groups",
        "checkpoints.keep_logins",
        "checkpoints.keep_resumed_s",
        "checkpoints.keep_services",
        "checkpoints.spawners",
    ] {
        let (section, key) = later.split_once('.').unwrap();
        file[later] = file[section].as_object_mut().unwrap().remove(key).unwrap();
    }
    let defaults = file.as_object().unwrap().iter();
    let defaults = defaults.map(|(key, value)| format!("default {key} = {value}"));
    // The limits of each key, and every form that a value can have.
    let settings = [
        "state = \"/srv/state\"",
        "port = 1",
        "port = 65535",
        "peer_dead_after_s = 3",
        "peer_dead_after_s = 3600",
        "certificate_life_s = 60",
        "certificate_life_s = 31622400",
        "socket = \"/run/socket\"",
        "log = \"ssid=debug\"",
        "audit = \"/srv/audit\"",
        "metrics = \"off\"",
        "metrics = \"[::]:1\"",
        "plain_links = false",
        "common_tmp = \"/home/.tmp\"",
        "common_shm = true",
        "drain_when_failing = true",
        "finish_upgrade_after_s = 1",
        "finish_upgrade_after_s = 2592000",
        "addresses = [\"10.0.0.100-10.0.0.199\", \"10.0.0.7\"]",
        "checkpoints.directory = \"/srv/images\"",
        "store.directory = \"/srv/store\"",
        "store.quota_mib = 0",
        "store.cache_mib = 0",
        "checkpoints.quota_mib = 0",
        "checkpoints.park_at_shutdown = false",
        "checkpoints.keep_logins = false",
        "checkpoints.keep_resumed_s = 0",
        "checkpoints.keep_services = [\"postgresql\"]",
        "checkpoints.spawners = []",
        "ports.nodes = 65535",
        "ports.programs = 1",
        "guests.host = false",
        "guests.root = false",
        "guests.uids = [\"1000\", \"2000-2999\"]",
    ];
    let accepted = settings.into_iter().filter(|text| parse(text).is_ok());
    let accepted = accepted.map(str::to_owned);
    unum_api::testing::keeps_released("setting", defaults.chain(accepted));
}
