# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# What the scripts of this folder share. Each of their functions is a step of a test.

set -E
anna() { setpriv --reuid anna --regid anna --init-groups "$@"; }
is() { [ "$1" = "$2" ] || { echo "\"$1\" is not \"$2\"" >&2 && return 1; }; }
has() { [[ $1 = *$2* ]] || { echo "no \"$2\" in: $1" >&2 && return 1; }; }
say() { printf '%s\n' "$2" >"$1"; }
# unwritten ERROR COMMAND... - like `refused`, for a write. Linux 6.12 returns 0 in place of its error, and programs make up another.
unwritten() {
    if [[ $(uname -r) = 6.* ]]; then refused "@($1|write error|error writing)" "${@:2}"; else refused "$@"; fi
}
on() { ssictl run --on "$1" -- "${@:2}"; }
# within USER SCRIPT - runs it with these functions.
within() { "$1" bash -ec "$(declare -f); trap 'echo \"failed: \$BASH_COMMAND\" >&2' ERR; set -E; $2"; }
soon() {
    local end=$((SECONDS + 40))
    until eval "$1" &>/dev/null || ((SECONDS > end)); do sleep 0.3; done
    eval "$1"
}
# sleeper USER - prints the PID of a new process.
sleeper() { "$1" sh -c 'sleep 5252 </dev/null >/dev/null 2>&1 & echo $!'; }
state() { ssictl shell -c "ps -o state= $1"; }

# only_off [KEY] - switches this feature off, and the others on.
only_off() {
    sed -i '/^features\./d' /etc/ssid/ssid.toml
    [ $# = 0 ] || sed -i "1i features.$1 = false" /etc/ssid/ssid.toml
    pkill -HUP -x ssid
    soon "grep -Fx '[${1:+\"$1\"}]' /run/ssid/switched-off"
}

set_up() {
    groupadd -g 1552 students
    useradd -u 1551 -G students anna
    install -d -m 1777 /var/tmp/access
    soon 'test -e /ssi/error'
}

tear_down() {
    pkill -KILL -f '^sleep 5252' || true
    userdel -f anna
    groupdel students
    rm -rf /var/tmp/access
}
