# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# Servers and archives for tests of unum-dkms. Source it after server.sh and packages.sh. It needs `make test-deb`.

DKMS_DEB=$(echo "$TOP"/build/deb/dkms/unum-dkms_*.deb)

# new_dkms_server ROOT - like new_server, with what unum-dkms and the headers of kernels depend on, and programs of users.
new_dkms_server() {
    local needs
    [ -e "$DKMS_DEB" ] || die "the packages are not built: run make test-deb"
    read -ra needs < <(dpkg-deb --field "$DKMS_DEB" Depends | sed 's/([^)]*)//g; s/,//g')
    local SERVER_PACKAGES=("${SERVER_PACKAGES[@]}" "${needs[@]}" gcc-14-for-host libdw1t64 default-jdk-headless mokutil
        openssh-server r-base-core)
    new_server "$1"
    echo 'APT::Get::Assume-Yes "true";' >"$1/etc/apt/apt.conf.d/yes"
}

# make_archive DIRECTORY RELEASE - makes an archive with Debian's packages of a kernel, and metapackages that depend on them.
make_archive() {
    local dir=$1 release=$2 kind packages
    host_packages dpkg-dev
    packages=$("$TOP/vm/archive" packages "$release")
    mkdir -p "$dir/meta/DEBIAN"
    cp --link "$packages"/*.deb "$dir/"
    for kind in image headers; do
        printf '%s\n' "Package: linux-$kind-amd64" "Version: ${release%-amd64}" 'Architecture: amd64' 'Maintainer: Nobody' \
            "Depends: linux-$kind-$release" "Description: stands for Debian's metapackage" >"$dir/meta/DEBIAN/control"
        dpkg-deb --build "$dir/meta" "$dir" >/dev/null
    done
    rm -r "$dir/meta"
    (cd "$dir" && dpkg-scanpackages . >Packages 2>/dev/null)
}

# make_archives DIRECTORY - makes unum/ with the files of `make deb`, and an archive for each of three kernels: first/ for the
# first of vm/release, security/ for Debian's newest of that series, and backports/. KERNELS gets their releases.
make_archives() {
    local programs
    KERNELS=("${RELEASES[0]}" "$("$TOP/vm/archive" newest stable)" "${RELEASES[-1]}")
    [ "${KERNELS[0]}" != "${KERNELS[1]}" ] || die "Debian has no update of the kernel ${KERNELS[0]} yet"
    make_archive "$1/first" "${KERNELS[0]}"
    make_archive "$1/security" "${KERNELS[1]}"
    make_archive "$1/backports" "${KERNELS[2]}"
    mapfile -t programs < <(program_packages)
    install -D -m 644 -t "$1/unum" "${programs[@]}" "$DKMS_DEB"
}

# add_built ROOT RELEASE - gives the DKMS of a server the modules that vm/dkms has built, and their key. It then only installs them.
add_built() {
    local built version state
    built=$("$TOP/vm/dkms" "$2")
    version=$(dpkg-deb --field "$DKMS_DEB" Version)
    state=$1/var/lib/dkms/unum/$version
    mkdir -p "$state/$2"
    ln -sfn "/usr/src/unum-$version" "$state/source"
    cp -a "$built/x86_64" "$state/$2/"
    cp -a "$built"/mok.* "$1/var/lib/dkms/"
}
