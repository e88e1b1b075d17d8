# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of kept.rs, which follow those of reboot.sh.

CGROUPS=/sys/fs/cgroup
FAR=/var/tmp/kept.far

group_of() { echo "$CGROUPS$(cut -d : -f 3 "/proc/$(pid "$1")/cgroup")"; }
# has_setting NAME FILE PATTERN
has_setting() { tee /dev/stderr <"$(group_of "$1")/$2" | grep -qE -- "$3"; }
# Removes a cgroup, as a boot would.
forget() { soon bash -c "! test -e $CGROUPS/$1 || rmdir $CGROUPS/$1"; }

# in_cgroup NAME FILE=TEXT... - starts a job in a cgroup with these settings, on a machine without systemd.
in_cgroup() {
    start "$1" 'exec sleep infinity'
    echo '+cpu +io +memory' >$CGROUPS/cgroup.subtree_control
    mkdir -p "$CGROUPS/$1"
    for setting in "${@:2}" "cgroup.procs=$(pid "$1")"; do echo "${setting#*=}" >"$CGROUPS/$1/${setting%%=*}"; done
}

settings() {
    in_cgroup light cpu.weight=1 memory.low=4M io.weight=20
    in_cgroup idle cpu.idle=1
    for name in light idle; do
        user ssictl suspend "$(pid $name)"
        forget $name
        user ssictl resume "$(pid $name)"
    done
    in_cgroup slow "io.max=$(</sys/block/vda/dev) wbps=9000000" "io.max=$(</sys/block/vdb/dev) riops=900"
    refused 'I/O limits' user ssictl suspend "$(pid slow)"
    park
    for name in light idle slow; do forget $name; done
    ssictl resume --parked
    has_setting light cpu.weight '^1$'
    has_setting light memory.low '^4194304$'
    has_setting light io.weight '^default 20$'
    has_setting idle cpu.idle '^1$'
    has_setting slow io.max "^$(</sys/block/vda/dev) .*wbps=9000000"
    has_setting slow io.max "^$(</sys/block/vdb/dev) .*riops=900"
    end_all
}

unknown_setting() {
    in_cgroup odd memory.swap.high=4M memory.max=90M
    refused 'would lose the memory.swap.high of odd' user ssictl suspend "$(pid odd)"
    ssictl reboot --dry-run | tee /dev/stderr | grep "memory.swap.high .* administrator's --force"
    refused 'would not resume' ssictl drain --park
    ssictl drain --park --until-boot --end-unmovable | grep "^$(pid odd) .* is parked"
    forget odd
    refused memory.swap.high ssictl resume "$(pid odd)"
    refused memory.swap.high user ssictl resume "$(pid odd)" --force
    ssictl resume "$(pid odd)" --force
    has_setting odd memory.max "^$((90 << 20))$"
    end_all
}

stepped_clock() {
    connect_outside
    start four "exec python3 $TALK 192.0.2.2 7100"
    talks four
    park
    date -s '+2 hours'
    trap "date -s '-2 hours'" EXIT
    lacks 'lost' ssictl resume --parked
    talks four
    end_all
}

temporary_address() {
    connect_outside
    start stable "exec python3 $TALK 2001:db8::2 7100"
    talks stable
    sysctl -q net.ipv6.conf.inner.{use_tempaddr=2,accept_dad=0}
    ip address change 2001:db8::1/64 dev inner nodad mngtmpaddr
    soon bash -c 'ip -6 address show dev inner temporary -tentative | grep -q 2001'
    start private "exec python3 $TALK 2001:db8::2 7100"
    talks private
    ssictl reboot --dry-run | tee "$LOGS/said" >&2
    grep "$(pid private) .*loses .*2001:db8::2" "$LOGS/said"
    lacks "$(pid stable) " cat "$LOGS/said"
    end_all
}

# Scripts stand for NVIDIA's programs, which need a GPU. Without the file `state`, cuda-checkpoint fails like that of driver 550.
failing_gpu() {
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm -r /dev/nvidia9 /etc/ssid/hooks.d /usr/local/bin/{cuda-checkpoint,nvidia-smi}' EXIT
    install -D -m 755 -t /etc/ssid/hooks.d /root/cuda
    install /dev/stdin /usr/local/bin/cuda-checkpoint <<<"#!/bin/sh
exec cat $LOGS/state"
    install /dev/stdin /usr/local/bin/nvidia-smi <<<"#!/bin/sh
exec cat $LOGS/mode"
    start plain 'exec sleep infinity'
    park
    lacks hook ssictl resume --parked
    start gpu 'exec sleep infinity 3>/dev/nvidia9'
    soon test -e "/proc/$(pid gpu)/fd/3"
    refused 'cuda freeze` has failed' ssictl drain --park
    kill "$(pid gpu)"
    ssictl resume --parked
    # The other program has given up its GPU, and the driver does not come back.
    echo checkpointed >"$LOGS/state"
    echo Disabled >"$LOGS/mode"
    ssictl drain --park 2>&1 | tee /dev/stderr | grep 'cuda freeze` has failed: exit status: 2'
    rm "$LOGS/state"
    echo Enabled >"$LOGS/mode"
    ssictl resume --parked 2>&1 | tee /dev/stderr | grep 'cuda resume` has failed'
    rm /tmp/unum-cuda-*
    end_all
}

mount_far() {
    pgrep -x socat || setsid -f socat TCP-LISTEN:7300,bind=127.0.0.1,reuseaddr,fork EXEC:/usr/lib/openssh/sftp-server </dev/null &>/dev/null
    soon user sshfs -o directport=7300 127.0.0.1:/var/tmp/kept.files $FAR
}

# Only the text of a script names the mount, to which it writes a result at each signal.
start_beside_mount() {
    install -d -o user $FAR /var/tmp/kept.files
    mount_far
    echo "trap 'echo result >>$FAR/results; echo written' USR1; echo waits; sleep infinity & while :; do wait; done" >"$LOGS/job.sh"
    start job "exec sh $LOGS/job.sh"
    soon says job waits
    refused 'sshfs (user 1000) stays' ssictl drain --park
}

check_bare_mount() {
    soon none_is_parked
    # Each boot of this machine begins with a fresh root disk.
    install -d -o user $FAR /var/tmp/kept.files
    user ssictl reboot status --news | tee /dev/stderr | grep "$FAR is not mounted.*mount it again"
    lacks $FAR setpriv --reuid 1001 --regid 1001 --clear-groups ssictl reboot status
    kill -USR1 "$(pid job)"
    soon says job written
    ssictl reboot status | tee /dev/stderr | grep "$FAR is not mounted, and programs may have written files"
    mount_far
    user ssictl reboot status --news | tee /dev/stderr | grep "the mount at $FAR hides files"
    lacks $FAR user ssictl reboot status --news
    user fusermount3 -u $FAR
    test "$(stat -c '%U %a' $FAR) $(<$FAR/results)" = 'user 755 result'
    pkill -x socat
    end_all
    rm -r $FAR /var/tmp/kept.files
}

# The limit of the unit of a job, in seconds.
time_of() {
    local path
    path=$(basename "$(group_of "$1")" | sed 's/-/_2d/g; s/\./_2e/g')
    echo $(($(busctl get-property org.freedesktop.systemd1 "/org/freedesktop/systemd1/unit/$path" org.freedesktop.systemd1.Scope RuntimeMaxUSec |
        cut -c 3-14) / 1000000))
}

start_limited() {
    local run=(runuser -u user -- env XDG_RUNTIME_DIR=/run/user/1000 systemd-run -q --user)
    sleeper() { echo "echo \$\$ >$LOGS/$1.pid; exec sleep infinity" >"$LOGS/$1.sh" && echo "$LOGS/$1.sh"; }
    systemctl set-property user-1000.slice MemoryMax=500M
    start files 'head -c 40M /dev/urandom >/dev/shm/kept; echo written; exec sleep infinity'
    systemd-run -q --scope --slice user-1000.slice -p CPUWeight=1 -p IOWeight=20 -p 'IOWriteBandwidthMax=/dev/vda 9M' -p RuntimeMaxSec=1h \
        setpriv --reuid 1000 --regid 1000 --clear-groups setsid -f sh "$(sleeper scope)" </dev/null &>/dev/null
    start client "exec ssh -o StrictHostKeyChecking=no localhost sh $(sleeper login)"
    soon test -s "$LOGS/login.pid"
    systemctl set-property --runtime "$(basename "$(group_of login)")" MemoryMax=70M
    "${run[@]}" -p RuntimeMaxSec=2h sh "$(sleeper timed)"
    "${run[@]}" --slice background.slice sh "$(sleeper plain)"
    soon test -s "$LOGS/timed.pid" -a -s "$LOGS/plain.pid"
    soon says files written
    lacks 'loses|force|the limits of' ssictl reboot --dry-run
}

check_limited() {
    soon none_is_parked
    soon bash -c 'loginctl list-sessions | grep -q " user .* user "'
    sleep 5
    ssictl reboot status >&2
    local faults=()
    has_setting scope cpu.weight '^1$' || faults+=(CPUWeight)
    has_setting scope io.weight '^default 20$' || faults+=(IOWeight)
    has_setting scope io.max 'wbps=9000000' || faults+=(IOWriteBandwidthMax)
    has_setting login memory.max "^$((70 << 20))$" || faults+=('MemoryMax of the login')
    (($(time_of scope) / 1800 == 1)) || faults+=('RuntimeMaxSec of the scope')
    (($(time_of timed) / 1800 == 3)) || faults+=('RuntimeMaxSec of the service')
    (($(awk '$1 == "shmem" { print $2 }' $CGROUPS/user.slice/user-1000.slice/memory.stat) >= 40 << 20)) || faults+=(/dev/shm)
    [[ $(group_of plain) = */background.slice/* ]] || faults+=(background.slice)
    systemctl revert user-1000.slice
    systemctl stop user-1000.slice
    rm -f /dev/shm/kept
    end_all
    printf 'lost: %s\n' "${faults[@]}" >&2
    ((${#faults[@]} == 0))
}
