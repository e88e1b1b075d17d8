#!/bin/bash
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Has DKMS build the modules of Unum. The scripts of unum-dkms and the hooks of kernel packages run this, and ignore a failure.
#
#   dkms build [RELEASE]    builds and installs what is missing, for one kernel or for all
#   dkms forget RELEASE     removes the modules of a kernel that is removed or replaced
#   dkms retire             before an upgrade: DKMS forgets this version, whose modules stay until new ones are built
#   dkms remove             removes the modules of all kernels

shopt -s nullglob
# The compilers of the distribution fit each other, unlike those that root may have installed.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
umask 022
exec </dev/null >&2

VERSION=@VERSION@
OLDEST=@OLDEST@
RUNNING=$(uname -r)
# ssid reads these logs.
FAILED=/var/lib/unum/failed-builds
KEEP=/etc/apt/apt.conf.d/01autoremove-unum
SECURE_BOOT=/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c

# A key that was made for prebuilt modules is enrolled already. Otherwise DKMS takes its own, and makes it if there is none.
# Nobody is there to type a passphrase.
if [ -r /root/mok.der ] && openssl pkey -noout -passin pass: -in /root/mok.key 2>/dev/null; then
    export mok_signing_key=/root/mok.key mok_certificate=/root/mok.der
fi

# DKMS sets prebuilt modules aside, and would put them back over newer ones.
for note in /var/lib/dkms/unum/original_module/*/*/*.origin; do
    if [ -e "$(head -n 1 "$note")" ]; then rm -f "${note%.origin}" "$note"; fi
done

say() { printf 'unum: %s\n' "$@"; }

# Prints the installed kernels, the newest last.
kernels() {
    local image
    for image in /boot/vmlinuz-*; do [[ $image = *.dpkg-* ]] || echo "${image#/boot/vmlinuz-}"; done | sort -V
}

has_module() { compgen -G "/lib/modules/$1/updates/dkms/ssi.ko*" >/dev/null; }

is_older() { [ "$(printf '%s\n' "$@" | sort -V | tail -n 1)" != "$1" ]; }

# delete_modules RELEASE - also those of a retired version, which DKMS does not know.
delete_modules() {
    has_module "$1" || return 0
    rm -f "/lib/modules/$1"/updates/dkms/ssi{,_proc}.ko*
    rmdir "/lib/modules/$1"/updates{/dkms,} 2>/dev/null
    if [ -e "/lib/modules/$1/modules.dep" ]; then depmod "$1"; fi
}

# Prints the kernels on which the self-test has passed.
proven() {
    python3 -I -c 'import json, sys
for kernel in json.load(open(sys.argv[1]))["kernels"]:
    if kernel["verdict"] == "passed": print(kernel["build"]["release"])' /var/lib/ssid/history/selftests.json 2>/dev/null
}

# apt keeps the running kernel and the newest one, but Unum need not work with either. So it also keeps the newest that has the
# modules, and the newest that has passed the self-test.
keep_kernels() {
    local release built='' good='' passed
    passed=$(proven)
    for release in $(kernels); do
        has_module "$release" || continue
        built=$release
        if grep -qFx "$release" <<<"$passed"; then good=$release; fi
    done
    {
        echo "// unum-dkms writes this file, so that a kernel with the modules of Unum stays installed."
        for release in $built $good; do
            echo "APT::NeverAutoRemove:: \"^[a-z-]+-${release//+/[+]}(-(un)?signed)?\$\";"
        done | uniq
    } >"$KEEP.dpkg-new" && mv "$KEEP.dpkg-new" "$KEEP"
}

# compile RELEASE
compile() {
    local release=$1 said work=/var/lib/dkms/unum/$VERSION/build
    say "building the modules for Linux $release, which takes some minutes"
    rm -rf "$work"
    if said=$({
        nice dkms build "unum/$VERSION" -k "$release" && delete_modules "$release" && dkms install --force "unum/$VERSION" -k "$release"
    } 2>&1); then
        rm -f "$FAILED/$release.log"
        return
    fi
    said+=$'\n'$(cat "$work/make.log" 2>/dev/null)
    # The build may have filled the disk, which dpkg needs next.
    rm -rf "$work"
    mkdir -p $FAILED
    echo "$said" >"$FAILED/$release.log"
    say "THE MODULES FOR LINUX $release COULD NOT BE BUILT: see $FAILED/$release.log." \
        "Run \`ssictl status\` before a reboot. \`dpkg-reconfigure unum-dkms\` tries again."
    return 1
}

# Gives the running kernel its first module.
load() {
    local said
    [[ -d /run/systemd/system && ! -d /sys/module/ssi ]] || return 0
    if said=$(modprobe ssi 2>&1); then
        # That resumes the parked programs.
        deb-systemd-invoke try-restart ssid.service 2>/dev/null
    elif has_secure_boot; then
        say "$said" "This machine uses Secure Boot, and has not enrolled the key that signs its modules. Run:"
        explain_enrollment
        say "That one reboot still ends all programs."
    else
        say "the module is built, but cannot be loaded: $said"
    fi
}

has_secure_boot() { [ "$(od -An -t u1 -j 4 -N 1 $SECURE_BOOT 2>/dev/null | tr -d ' ')" = 1 ]; }

explain_enrollment() {
    say "  mokutil --import $(dkms generate_mok | sed -n 's/^Public certificate (MOK): //p')" \
        "Then reboot, choose \"Enroll MOK\" at the console, and type the password that you gave to mokutil."
}

# is_installed RELEASE - DKMS has installed the modules, and their files are still the same.
is_installed() { dkms status "unum/$VERSION" -k "$1" | grep ': installed' | grep -qv Differences; }

# build RELEASE
build() {
    local release=$1
    # The build compares the modules with the image. If the headers come first, the hook of the image builds.
    [ -e "/boot/vmlinuz-$release" ] || return 0
    # DKMS signs only while it builds. An administrator who has repaired the key runs dpkg-reconfigure.
    if [ "${DEBCONF_RECONFIGURE:-}" ] && has_module "$release" && [ -z "$(modinfo -k "$release" -F signer ssi)" ]; then
        dkms unbuild --quiet "unum/$VERSION" -k "$release"
    fi
    if is_older "$release" $OLDEST; then
        say "Linux $release gets no modules: they need $OLDEST or later"
    elif [ ! -e "/lib/modules/$release/build/include" ]; then
        if is_older "$release" "$RUNNING" && [ -e "/boot/vmlinuz-$RUNNING" ]; then return; fi
        say "Linux $release gets no modules without its headers. Install these, and those of later kernels. On Debian:" \
            "  apt install linux-headers-$release linux-headers-${release#*-}" \
            "If the archive has them no more, only a newer kernel gets the modules, and the reboot into it ends all programs."
        if [[ $release = "$RUNNING" && ! -d /sys/module/ssi ]] && has_secure_boot; then
            say "This machine uses Secure Boot. Unless it has enrolled the key that signs its modules, run this before that reboot:"
            explain_enrollment
        fi
    elif is_installed "$release" || compile "$release"; then
        if [ "$release" = "$RUNNING" ]; then load; fi
    fi
}

case $#:${1:-} in
1:build) for release in $(kernels); do build "$release"; done ;;
2:build) build "$2" ;;
2:forget)
    dkms unbuild --quiet "unum/$VERSION" -k "$2"
    delete_modules "$2"
    rm -f "$FAILED/$2.log"
    ;;
1:retire) rm -rf "/var/lib/dkms/unum/$VERSION" /var/lib/dkms/unum/kernel-* ;;
1:remove)
    dkms remove --quiet "unum/$VERSION" --all
    for release in $(kernels); do delete_modules "$release"; done
    rm -rf $FAILED $KEEP
    rmdir /var/lib/unum 2>/dev/null
    exit 0
    ;;
*) say "usage: $0 build [RELEASE] | forget RELEASE | retire | remove" && exit 2 ;;
esac
keep_kernels
