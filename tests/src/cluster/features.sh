# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The steps of features.rs.

has_ebpf() { grep -s ^prog_id /proc/"$(pgrep -xo ssid)"/fdinfo/* | grep .; }
scrape() { python3 -c 'import urllib.request; urllib.request.urlopen("http://127.0.0.1:7401/metrics")'; }

switched_off() {
    cd "$(user mktemp -d)" || return
    pid=$(user ssictl shell -c 'setsid sleep 5252 </dev/null >/dev/null 2>&1 & echo $!')
    soon "grep -x sleep /proc/$pid/comm"
    user ssictl checkpoint "$pid" -o image
    user ssictl suspend "$pid"

    only_off checkpoints
    user ssictl resume "$pid"
    for verb in suspend checkpoint protect; do refused '`checkpoints = false`' user ssictl $verb "$pid"; done
    (cd / && refused 'switched off on n1' on n2 ssictl suspend "$pid")

    only_off image_files
    refused '`image_files = false`' user ssictl checkpoint "$pid" -o other
    kill "$pid"
    refused '`image_files = false`' user ssictl restart ./image
    ssictl restart ./image

    only_off sessions
    refused '`sessions = false`' user ssictl shell -c true
    ssictl shell -c true
    kill "$pid"

    user mkdir from to
    only_off bindings
    refused '`bindings = false`' user ssictl shell -c 'ssictl bind from to'
    echo kept >from/file
    name=$(user ssictl store put from/file)

    only_off store
    user ssictl shell -c 'ssictl bind from to && cat to/file'
    refused '`store = false`' user ssictl store put image
    is "$(user ssictl store get "$name")" kept
    user ssictl store rm "$name"

    only_off
    rm -r "$PWD"
    cd /
    ssictl checkpoint ls | awk -v id="^$pid-" '$1 ~ id { print $1 }' | xargs -r ssictl checkpoint rm
}

parks_plain_trees() {
    install -m 4755 /usr/bin/sleep /usr/local/bin/root-sleep
    plain=$(sleeper user)
    mixed=$(user sh -c 'setsid sh -c "root-sleep 999; :" </dev/null >/dev/null 2>&1 & echo $!')
    soon 'pgrep -x root-sleep'
    only_off park_privileged
    refused '`park_privileged = false`' ssictl drain --self --park --dry-run --strict
    refused '`park_privileged = false`' ssictl drain --self --park
    soon "test ! -e /proc/$plain"
    pgrep -x root-sleep
    only_off
    ssictl drain --self --park
    soon '! pgrep -x root-sleep'
    only_off park_privileged
    ssictl resume --parked
    pgrep -x root-sleep
    kill -- "$plain" "-$mixed"
    only_off
}

checks_config() {
    for word in warning info,verbose ssid=loud; do
        refused "${word#*,}" ssid --check-config --config <(echo "log = '$word'")
    done
    said=$(ssid --check-config --config <(echo "state = '/new'" && echo "audit = 'a'" && echo "checkpoints.directory = '~/s'"))
    has "$said" 'audit: /a (if'
    has "$said" 'checkpoints.directory: /new/~/s'
}
