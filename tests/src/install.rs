// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unum is installed, loaded, run by systemd, and updated.

pub mod foreign;
pub mod installed;
pub mod module;
pub mod next_release;
pub mod selftest;
pub mod systemd;
pub mod update;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::harness::cluster::top;

    /// Upgrades the package under four modules, with mocks of the commands and a `/run` of its own.
    const UPGRADES: &str = r#"set -e; run=$(mktemp -d); trap 'rm -r "$run"' EXIT; mkdir -p "$run/systemd/system"
        systemctl() { :; }
        dpkg-query() { :; }
        deb-systemd-invoke() { echo "$1"; }
        ssid() { echo 'ssid 1, netlink protocol 7 (oldest 6), daemon protocol 14'; }
        ssictl() { echo "ssid 1 on n1, netlink protocol $loaded, daemon protocol 13"; }
        text() { sed "s|/run/|$run/|g" "packaging/debian/$1"; }
        set -- configure 1
        for loaded in 5 6 8 7; do
            eval "$(text unum-core.postinst)" | sed /^unum:/d
            perl -le "$(text needrestart.conf)" -e '%rc = %{$nrconf{override_rc}}; "ssid.service" =~ $_ and !$rc{$_} and print "spared" for keys %rc'
        done"#;

    #[test]
    fn an_upgrade_that_skips_a_release_is_refused() {
        let upgrade = |netlink: u32| {
            let script = format!("ssictl() {{ echo 'ssid 1 on n1, netlink protocol {netlink}, daemon protocol 14'; }}
                set -- upgrade; . packaging/debian/preinst");
            Command::new("sh")
                .args(["-c", &script])
                .current_dir(top().unwrap())
                .output()
                .unwrap()
        };
        assert_eq!(
            [7, 8, 10].map(|n| upgrade(n).status.success()),
            [false, true, true]
        );
        assert!(String::from_utf8_lossy(&upgrade(7).stderr).contains("to 0.4.0"));
    }

    #[test]
    fn needrestart_spares_the_daemon_while_the_new_one_needs_another_module() {
        let mut bash = Command::new("bash");
        bash.args(["-c", UPGRADES]).current_dir(top().unwrap());
        let said = bash.output().unwrap();
        assert_eq!(
            said.stdout, b"spared\nrestart\ntry-restart\nspared\nrestart\ntry-restart\n",
            "{said:?}"
        );
    }
}
