# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# Common parts of the scripts in vm/: the cache, packages of the host, messages, and commands in a build root. Other
# scripts source this file.
#
# The cache is outside the tree. Every entry is a directory KIND-KEY, whose KEY is a hash of everything from which it
# was made. It is built under another name and renamed, so an entry that exists is complete.

set -euo pipefail
shopt -s inherit_errexit

TOP=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# The kernels for which the module is built, one of each series, the oldest first. That one is used where one is enough.
mapfile -t RELEASES <"$TOP/vm/release"
# UNUM_KERNEL names a release that takes their place. Its modules are in build/chosen/, and the names of its entries in the
# cache begin with OF_KERNEL.
OF_KERNEL=''
if [ "${UNUM_KERNEL:-${RELEASES[0]}}" != "${RELEASES[0]}" ]; then RELEASES=("$UNUM_KERNEL") OF_KERNEL=kernel-$UNUM_KERNEL-; fi
# The modules that are built for each of them.
read -ra KMODS < <(sed -n 's/^obj-m := //p' "$TOP/kmod/Kbuild")
KMODS=("${KMODS[@]/%.o/.ko}")
UNUM_CACHE=${UNUM_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/unum}
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8

say() { echo "unum: $*" >&2; }

die() {
    echo "unum: $*" >&2
    exit 1
}

need_root() { [ "$(id -u)" = 0 ] || die "run this as root: it makes Debian trees and mounts"; }

# host_packages PACKAGE... - installs those that are missing.
host_packages() {
    local missing=() package
    for package; do
        [ "$(dpkg-query -Wf '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
    done
    [ ${#missing[@]} = 0 ] && return
    need_root
    say "installing on this machine: ${missing[*]}"
    (
        flock 9
        apt-get -qq update && apt-get -qq --no-install-recommends install "${missing[@]}" >/dev/null
    ) 9>"$UNUM_CACHE/apt.lock" >&2 || die "apt-get failed: look at its lines above, then run the same command again"
}

# mmdebstrap passes a new descriptor to sh, which knows only those up to 9. So it inherits none of make's, and no lock.
with_free_descriptors() { command "$@" 3<&- 4<&- 5<&- 6<&- 7<&- 8<&- 9<&-; }
mmdebstrap() { with_free_descriptors mmdebstrap "$@"; }

# mirror - prints the Debian mirror that this machine uses. A DVD or a file that lists mirrors is of no use in a chroot.
mirror() {
    local site
    site=$(apt-get indextargets --format '$(SITE)' 'Origin: Debian' 'Label: Debian' 2>/dev/null | awk '/^https?:/ && !n++')
    echo "${site:-http://deb.debian.org/debian}"
}

# security_mirror - the same for Debian's security updates.
security_mirror() {
    local site
    site=$(apt-get indextargets --format '$(SITE)' 'Origin: Debian' 'Label: Debian-Security' 2>/dev/null | awk '/^https?:/ && !n++')
    echo "${site:-http://deb.debian.org/debian-security}"
}

# copy_tree ROOT COPY - copies a Debian tree. apt and dpkg replace files, so links will do outside of /var.
copy_tree() {
    cp -alT "$1" "$2"
    cp -a --remove-destination "$1/var" "$2/"
}

# key_of FILE... -- WORD... - prints a hash of the contents of files and of words.
key_of() {
    {
        while [ "$1" != -- ]; do
            cat "$1"
            shift
        done
        printf '%s\n' "$@"
    } | sha256sum | cut -c 1-16
}

# series RELEASE - prints its series: 7.3 for 7.3.4+deb13-amd64.
series() { cut -d . -f 1,2 <<<"$1"; }

# directory_of RELEASE - prints the directory of its modules, relative to build/.
directory_of() {
    if [ "$OF_KERNEL" ]; then echo chosen; elif [ "$1" = "${RELEASES[0]}" ]; then echo .; else series "$1"; fi
}

# cached KIND KEY BUILDER - prints the path of the entry, after calling `BUILDER DIRECTORY` if it does not exist.
cached() {
    local dir=$UNUM_CACHE/$1-$2
    if [ ! -d "$dir" ]; then
        need_root
        (
            flock 9
            if [ ! -d "$dir" ]; then
                rm -rf "$dir.part"
                "$3" "$dir.part" >&2
                mv "$dir.part" "$dir"
            fi
        ) 9>"$dir.lock"
    fi
    echo "$dir"
}

# inside ROOT [--ro SOURCE:TARGET | --rw SOURCE:TARGET]... -- COMMAND...
# Runs a command in a root tree, with bind mounts of /proc, /dev and the given directories. They are made in a separate
# mount namespace, so they always disappear when the command ends.
inside() {
    unshare --mount --propagation private bash -ec '
        root=$1; shift
        mount -t proc proc "$root/proc"
        mount --rbind /dev "$root/dev"
        while [ "$1" != -- ]; do
            mount --bind "${2%:*}" "$root${2#*:}"
            if [ "$1" = --ro ]; then mount -o remount,bind,ro "$root${2#*:}"; fi
            shift 2
        done
        shift
        exec chroot "$root" "$@"
    ' inside "$@"
}

mkdir -p "$UNUM_CACHE"
