# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of lacking.rs. They follow those of reboot.sh.

# DKMS has not built the module for the kernel that boots next.
failed_build() {
    local next=99.1-amd64 log=/var/lib/unum/failed-builds/99.1-amd64.log
    trap 'rm -rf /boot/vmlinuz-99.1-amd64 /lib/modules/99.1-amd64 /usr/src/unum-0 /var/lib/unum' EXIT
    mkdir -p /boot /usr/src/unum-0 "${log%/*}"
    touch /boot/vmlinuz-$next /usr/src/unum-0/dkms.conf
    ssictl status | grep "remedy: run .apt install linux-headers-$next"
    mkdir -p /lib/modules/$next/build/include
    touch $log
    refused "the build of the module for Linux $next has failed: see $log" user ssictl status
    ssictl reboot --dry-run | grep 'a reboot would be refused now'
    lacks 'would be refused' ssictl reboot --dry-run --force
    refused '`--force` goes on' ssictl reboot --accept losses
    refused '`--force` goes on' ssictl reboot --accept losses --at tomorrow
}

# The machine has only what unum-core has.
missing_parts() {
    local mark=/var/lib/dpkg/info/unum-core.md5sums
    mkdir -p /root/parts "${mark%/*}"
    trap 'mv /root/parts/* /usr/libexec/; rm -d /root/parts /var/lib/dpkg/info/unum-core.md5sums' EXIT
    find /usr/libexec -maxdepth 1 -regex '.*/ssi-\(access\|pods\|volume\)' -exec mv -t /root/parts {} +
    lacks unum-sites bash -c 'ssictl site ls || true'
    touch $mark
    refused '`apt install unum-access`' ssictl cap ls
    refused '`apt install unum-access`' ssictl acl ls
    refused '`apt install unum-pods`' ssictl get pods
    refused '`apt install unum-pods`' ssictl node label n1 a=b
    refused '`apt install unum-sites`' ssictl site ls
    refused '"not-installed"' ssictl volume ls --json
    start_counters
    park
    ssictl resume --parked
    count_once
    end_all
}
