// SPDX-License-Identifier: MIT OR Apache-2.0

//! The accounts of a machine become those of the cluster.

use anyhow::{Result, ensure};

use crate::cluster::accounts::{PASSWORD, TAKEN_OVER, log_in_as};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::SOON;

/// The users of a machine become users of the cluster, unless another node has another user of that name.
pub(crate) fn import(cluster: &Cluster) -> Result<()> {
    let add = format!("useradd -m -u 1006 -G sudo ben && echo 'ben:{PASSWORD}' | chpasswd");
    cluster.sh(N1, &add)?;
    cluster.sh(N2, "useradd -u 1005 ben")?;
    let output = cluster.ssictl(N1, &["user", "import"])?;
    let (text, collision) = (
        output.text(),
        "n2 has a user ben of its own, with the ID 1005",
    );
    ensure!(
        output.status == 1
            && text.contains("user (1000) exists on all nodes")
            && text.contains(&format!("ben stays as it is: {collision}")),
        "{}",
        output.evidence()
    );
    cluster.sh(N2, "userdel ben")?;
    cluster.sh(N1, "groupadd -g 1007 team && usermod -aG team ben")?;
    let said = cluster.sh(N1, "ssictl user import ben")?;
    let end = "but is in sudo only here\ngroup team (1007) exists on all nodes";
    ensure!(said.ends_with(end), "{said:?}");
    eventually(SOON, || {
        let said = cluster.sh(N2, "id ben; true")?;
        Ok((!said.contains("1007(team)")).then(|| format!("n2 says {said:?}")))
    })?;
    cluster.sh(N1, "ssictl group rm team && groupdel team")?;
    cluster.sh(N1, "ssictl group join sudo ben")?;
    let want = "uid=1006(ben) gid=1006(ben) groups=1006(ben),27(sudo)";
    let knows = |node: Node| {
        eventually(TAKEN_OVER, || {
            let said = cluster.sh(node, "id ben; true")?;
            Ok((said != want).then(|| format!("{node} says {said:?}")))
        })
    };
    knows(N2)?;
    let said = log_in_as(cluster, N2, "ben", PASSWORD, "id -un")?;
    ensure!(said.as_deref() == Some("ben"), "the login says {said:?}");
    // The user of the cluster takes the place of the one of the machine.
    cluster.sh(N1, "userdel ben")?;
    knows(N1)?;
    let remove = "ssictl user rm ben && ssictl user rm user && rm -r /home/ben && id user";
    cluster.sh(N1, remove)?;
    as_useradd_makes_them(cluster)
}

/// After one `groupadd`, the GID of each new user is the UID of the next. Others have names, IDs and first groups of all kinds.
fn as_useradd_makes_them(cluster: &Cluster) -> Result<()> {
    const NAMES: &str = "ann bea cat john.doe large muller pupil";
    let make = format!(
        r#"set -e; useradd -u 3000 first; groupadd lab; for name in ann bea cat; do useradd $name; done
        useradd -g users john.doe; useradd -u 100234 large 2>&1; useradd -g lab pupil; useradd -g root rooted
        useradd -c MULLER muller; LC_ALL=C sed -i "s/MULLER/M$(printf '\374')ller/" /etc/passwd
        if ssictl user import {NAMES} rooted >/tmp/said; then false; fi
        grep -c 'exists on all nodes' /tmp/said | grep -qx 7 && grep -q '^rooted stays as it is' /tmp/said || cat /tmp/said"#
    );
    let said = cluster.sh(N1, &make)?;
    ensure!(!said.contains("nodes"), "{said}");
    let ids = format!("for name in {NAMES}; do id $name; done; true");
    let want = cluster.sh(N1, &ids)?;
    eventually(TAKEN_OVER, || {
        let said = cluster.sh(N2, &ids)?;
        Ok((said != want).then(|| format!("n2 says {said:?}, and n1 {want:?}")))
    })?;
    cluster.sh(N2, "getent passwd muller | grep -F Müller")?;
    let remove = format!(
        "set -e; ssictl group rm lab 2>&1 | grep 'first group of'
        for name in {NAMES}; do ssictl user rm $name; userdel $name; rm -rf /home/$name; done
        userdel first; userdel rooted; ssictl group rm lab; groupdel lab"
    );
    cluster.sh(N1, &remove).map(drop)
}
