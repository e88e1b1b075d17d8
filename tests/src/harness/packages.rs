// SPDX-License-Identifier: MIT OR Apache-2.0

//! The packages of `make test-deb`, on test machines. These reach no archive of Debian, and need only one package from there
//! that they lack: the kernel. The VM is started with it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, Node, top};
use crate::harness::host;
use crate::harness::members::ok;

/// Longest duration of one step, on a busy host.
const LONGEST: Duration = Duration::from_secs(300);

/// Makes a directory that apt takes for the archive, with a package of the kernel that is named. It has the name which the
/// packages of Unum depend on, and the file that every package of a kernel has beside its modules. So these tests show
/// that apt finds and installs all that is needed. They do not show what Debian's package of a kernel does.
const ARCHIVE: &str = "set -e
    # Manual pages are installed, as on machines of users.
    rm -f /etc/dpkg/dpkg.cfg.d/99mmdebstrap
    release=$0 suite=/srv/debian/dists/trixie list=main/binary-amd64/Packages
    mkdir -p $suite/main/binary-amd64 /srv/kernel/DEBIAN /srv/kernel/usr/lib/modules/$release
    cd /srv
    touch kernel/usr/lib/modules/$release/modules.order
    printf '%s\\n' \"Package: linux-image-$release\" 'Version: 1' 'Architecture: amd64' 'Maintainer: Nobody' \\
        'Description: stands for a kernel' >kernel/DEBIAN/control
    dpkg-deb -Znone -b kernel debian/kernel.deb
    rm -r kernel
    sum() { sha256sum <$1 | cut -d ' ' -f 1; }
    { dpkg-deb -f debian/kernel.deb
      printf '%s\\n' 'Filename: kernel.deb' \"Size: $(stat -c %s debian/kernel.deb)\" \"SHA256: $(sum debian/kernel.deb)\"
    } >$suite/$list
    # Otherwise apt may keep the list that it has.
    rm -f /var/lib/apt/lists/*srv_debian*
    printf '%s\\n' 'Suite: trixie' 'Components: main' 'Architectures: amd64' 'SHA256:' \\
        \" $(sum $suite/$list) $(stat -c %s $suite/$list) $list\" >$suite/Release
    echo 'deb [trusted=yes] file:/srv/debian trixie main' >/srv/sources.list
    printf '%s\\n' 'APT::Get::Assume-Yes \"true\";' 'Dir::Etc::sourcelist \"/srv/sources.list\";' >/srv/apt.conf";

/// Before a command of the guide that uses apt: it answers the questions, and replaces Debian's archive.
const ANSWERS: &str = "export APT_CONFIG=/srv/apt.conf DEBIAN_FRONTEND=noninteractive";

/// Makes packages with a higher version of those that are named, in the directory named first. Their files are the same.
const RAISE: &str = "set -e
    cd $1; shift
    for package; do
        dpkg-deb -R $package next
        sed -i \"s/$(dpkg-deb -f $package Version)/&.next/g\" next/DEBIAN/control
        dpkg-deb -Zgzip -b next $(basename $package)
        rm -r next
    done";

/// The releases of the newest kernel and of the oldest one, which machines boot by default. `UNUM_KERNEL` takes the place of both.
pub(crate) fn releases() -> Result<[&'static str; 2]> {
    static CHOSEN: LazyLock<String> = LazyLock::new(|| env::var("UNUM_KERNEL").unwrap_or_default());
    if !CHOSEN.is_empty() {
        return Ok([&CHOSEN; 2]);
    }
    let mut all = include_str!("../../../vm/release").lines();
    let both = all.next_back().zip(all.next());
    Ok(both
        .context("vm/release names less than two kernels")?
        .into())
}

/// The release of the kernel that machines boot by default.
pub(crate) fn default_release() -> Result<&'static str> {
    Ok(releases()?[1])
}

/// `7.3` for the release `7.3.4+deb13-amd64`.
pub(crate) fn series(release: &str) -> &str {
    let end = release.match_indices('.').nth(1);
    end.map_or(release, |(at, _)| &release[..at])
}

/// The packages for a kernel: its compiled modules, and then `unum` with its parts.
fn built(release: &str) -> Result<Vec<PathBuf>> {
    let directory = top()?.join("build/deb");
    let mut packages = packages_in(&directory).context("`make test-deb` builds them")?;
    if release != default_release()? {
        packages.retain(|path| !has_modules(path));
        packages.extend(packages_in(&directory.join(series(release)))?);
    }
    packages.sort_by_key(|path| !has_modules(path));
    let modules = Vec::from_iter(packages.iter().filter(|path| has_modules(path)));
    ensure!(
        matches!(modules[..], [only] if only.to_string_lossy().contains(release)),
        "not one package of modules for {release}, which `make test-deb` builds: {packages:?}"
    );
    Ok(packages)
}

fn has_modules(package: &Path) -> bool {
    package.to_string_lossy().contains("/unum-modules-")
}

fn packages_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut packages = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "deb") {
            packages.push(path);
        }
    }
    Ok(packages)
}

/// Copies packages into a directory of a machine, in place of those that are there.
fn copy(cluster: &Cluster, node: Node, packages: &[PathBuf], directory: &str) -> Result<()> {
    cluster.sh(node, &format!("rm -f {directory}/*.deb"))?;
    for package in packages {
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        let bytes = fs::read(package).with_context(|| package.display().to_string())?;
        cluster.write(node, &format!("{directory}/{name}"), 0o644, &bytes)?;
    }
    Ok(())
}

/// Copies the packages for a kernel into a directory of a machine, and makes what stands for Debian's archive.
pub(crate) fn bring(cluster: &Cluster, node: Node, directory: &str, release: &str) -> Result<()> {
    let made = cluster.exec_with(node, &["bash", "-c", ARCHIVE, release], b"", LONGEST)?;
    ensure!(made.status == 0, "on {node}: {}", made.evidence());
    copy(cluster, node, &built(release)?, directory)
}

/// Copies the packages of an earlier release into a directory of these machines.
pub(crate) fn bring_released(
    cluster: &Cluster,
    nodes: &[Node],
    directory: &str,
    commit: &str,
) -> Result<()> {
    let mut command = Command::new(top()?.join("packaging/released"));
    command.arg(commit);
    let packages = packages_in(Path::new(&ok(host::run(command, b"", 12 * LONGEST)?)?))?;
    cluster
        .on_all(nodes, |on| copy(cluster, on, &packages, directory))
        .map(drop)
}

/// Adds a kernel and its packages to a repository.
pub(crate) fn publish(repository: &Path, release: &str) -> Result<()> {
    let mut command = Command::new(top()?.join("packaging/publish"));
    command.arg(repository).args(built(release)?);
    ok(host::run(command, b"", LONGEST)?).map(drop)
}

/// Gives a machine a key of its own for modules, in the files that the guide names.
pub(crate) fn bring_key(cluster: &Cluster, node: Node) -> Result<()> {
    for (file, content) in ["mok.key", "mok.der"].into_iter().zip(new_key()?) {
        cluster.write(node, &format!("/root/{file}"), 0o600, &content)?;
    }
    Ok(())
}

/// A key and its certificate.
fn new_key() -> Result<[Vec<u8>; 2]> {
    const MAKE: &str = "cd $0 && openssl req -new -x509 -nodes -newkey rsa:2048 -days 3650 -subj '/CN=Unum modules/' \
        -outform DER -keyout key -out certificate";
    let here = env::temp_dir().join(format!("unum-key-{}", std::process::id()));
    fs::create_dir_all(&here)?;
    let mut command = Command::new("bash");
    command.args(["-c", MAKE]).arg(&here);
    let made = host::run(command, b"", LONGEST);
    let files = ["key", "certificate"].map(|file| fs::read(here.join(file)));
    fs::remove_dir_all(&here)?;
    let made = made?;
    ensure!(made.status == 0, "{}", made.evidence());
    let [key, certificate] = files;
    Ok([key?, certificate?])
}

/// Commands of the guide that use apt, changed for a machine on which [`bring`] was called.
pub(crate) fn with_archive(script: &str) -> String {
    format!("{ANSWERS}\n{script}")
}

/// Copies packages of a later release into a directory of these machines.
pub(crate) fn bring_next(cluster: &Cluster, nodes: &[Node], directory: &str) -> Result<()> {
    let here = env::temp_dir().join(format!("unum-packages-{}", std::process::id()));
    fs::create_dir_all(&here)?;
    let bring = || {
        let mut command = Command::new("bash");
        command.args(["-c", RAISE, "raise"]).arg(&here);
        command.args(built(default_release()?)?);
        let made = host::run(command, b"", LONGEST)?;
        ensure!(made.status == 0, "{}", made.evidence());
        let next = packages_in(&here)?;
        cluster.on_all(nodes, |on| copy(cluster, on, &next, directory))
    };
    let result = bring();
    fs::remove_dir_all(&here)?;
    result.map(drop)
}
