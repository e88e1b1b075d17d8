# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of resumable.rs, which follow those of reboot.sh. $JOB is resumable.py.

# job NAME - starts that case of resumable.py.
job() {
    start "$1" "exec python3 -IS $JOB $1"
    soon says "$1" ready
}

# holds NAME - that job runs, and finds its state unchanged.
holds() {
    kill -USR1 "$(pid "$1")"
    soon says "$1" 'ok|.*Error.*'
    says "$1" ok
}

groups_of() { grep -E '^(Gid|Groups):' "/proc/$(pid "$1")/status" | xargs; }

# Groups from a unit or from before a usermod stay. Only those go that the account loses while the program is stored.
case_groups() {
    useradd -u 2903 -U -G audio cara
    setpriv --reuid 2903 --regid 33 --groups 29,44 setsid -f sh -c "echo \$\$ >$LOGS/unit.pid; exec sleep infinity" </dev/null &>/dev/null
    start old 'exec sleep infinity' 2903
    usermod -g users cara
    park
    ssictl resume --parked
    test "$(groups_of unit)" = 'Gid: 33 33 33 33 Groups: 29 44'
    test "$(groups_of old)" = 'Gid: 2903 2903 2903 2903 Groups:'
    # She would get a group back that she lacks.
    refused 'would not resume' setpriv --reuid 2903 --regid 100 --clear-groups ssictl suspend "$(pid old)"
    ssictl suspend "$(pid old)"
    refused 'not in group 2903' setpriv --reuid 2903 --regid 100 --clear-groups ssictl resume "$(pid old)"
    ssictl resume "$(pid old)"
    ssictl suspend "$(pid unit)"
    gpasswd -d cara audio
    ssictl resume "$(pid unit)"
    test "$(groups_of unit)" = 'Gid: 33 33 33 33 Groups: 44'
    pkill -KILL -u 2903
    end_all
    soon userdel cara
    groupdel cara || true
}

# The machine boots an older series of the kernel next.
case_kernel() {
    local said
    start plain 'exec sleep infinity'
    mkdir -p /boot
    touch /boot/vmlinuz-6.1.0-9-amd64
    trap 'rm /boot/vmlinuz-6.1.0-9-amd64' EXIT
    ssictl reboot --dry-run | grep "would end: $(pid plain) .*runs Linux 6.1"
    refused 'would not resume' ssictl drain --park
    kill -0 "$(pid plain)"
    said=$(ssictl drain --park --until-boot --end-unmovable 2>&1)
    grep "$(pid plain) .*it is stored, but .*runs Linux 6.1" <<<"$said"
    ssictl resume --parked
    kill -0 "$(pid plain)"
    end_all
}

# A job works in /proc: in the directory of a process that has ended, in its own, or in that of a daemon.
case_proc() {
    job gone
    refused 'would not resume' user ssictl suspend --dry-run "$(pid gone)"
    refused 'would not resume' user ssictl suspend "$(pid gone)"
    holds gone
    job own
    user ssictl suspend "$(pid own)"
    user ssictl resume "$(pid own)"
    holds own
    start visitor "cd /proc/$(pgrep -xo ssid) && exec sleep infinity"
    soon grep -qx sleep "/proc/$(pid visitor)/comm"
    ssictl reboot --dry-run | grep 'ends with the boot'
    end_all
}

case_port() {
    job port
    user ssictl suspend "$(pid port)"
    user ssictl resume "$(pid port)"
    holds port
    end_all
}

# A job is larger than the memory that the machine has left.
case_swap() {
    local available
    mkswap --quiet --file --size 300M /swap
    swapon /swap
    mkdir /run/ballast
    mount -t ramfs ballast /run/ballast
    trap 'umount /run/ballast; rmdir /run/ballast; swapoff /swap; rm /swap' EXIT
    available=$(awk '$1 == "MemAvailable:" { print $2 }' /proc/meminfo)
    head -c "$((available - 50000))K" /dev/zero >/run/ballast/all
    job large
    ssictl reboot --dry-run | grep 'need the swap in /swap'
    park
    ssictl resume --parked
    holds large
    end_all
}

case_confined() {
    systemd-run -q --unit hard --uid user -p InaccessiblePaths=/opt -p IPAddressDeny=any sleep infinity
    systemctl show -P MainPID hard >"$LOGS/hard.pid"
    soon grep -qx sleep "/proc/$(pid hard)/comm"
    ssictl drain --self --until-boot --park
    ssictl node uncordon n1
    ssictl resume --parked
    systemctl stop hard
    refused 'ask an administrator' user ssictl restart "$(pid hard)"
}

case_elsewhere() {
    refused 'only in its service' user ssictl restart "$(pid hard)"
    refused 'only in its service' ssictl restart "$(pid hard)" --force
    test ! -e "/proc/$(pid hard)"
}

case_end() { end_all; }
