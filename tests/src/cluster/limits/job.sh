# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Jobs with limits: in scopes, or in plain cgroups on a machine without systemd.

# At each SIGUSR1, it names itself after its limit of CPU time, by its open file and by the old path.
export JOB='open my $own, "/proc/self/cgroup"; my $path = "/sys/fs/cgroup" . (<$own> =~ /::(.*)/)[0] . "/cpu.max"; close $own;
open my $held, $path or die; my $heap = "x" x 4e6;
$SIG{USR1} = sub { sysseek $held, 0, 0; sysread $held, my $text, 99; open my $again, $path; $0 = ($text + 0) . "," . (<$again> + 0) };
$SIG{USR2} = sub { $0 = "job" };
print "$$\n"; open STDOUT, ">/dev/null"; open STDERR, ">/dev/null"; sleep 99 while 1'
AS_USER=(setpriv --reuid 1000 --regid 1000 --clear-groups)

group() { echo "/sys/fs/cgroup$(cut -d : -f 3 "/proc/$1/cgroup")"; }

# in_scope NAME COMMAND... - replaces the shell.
in_scope() {
    if [ -d /run/systemd/system ]; then
        exec systemd-run -q --scope -u "$1" --slice user-1000.slice -p MemoryMax=200M -p TasksMax=50 -p CPUQuota=90% "${@:2}"
    fi
    local at=/sys/fs/cgroup/$1
    mkdir -p "$at"
    say "$at/../cgroup.subtree_control" '+memory +pids +cpu'
    say "$at/memory.max" 200M && say "$at/pids.max" 50 && say "$at/cpu.max" 90000 && say "$at/cgroup.procs" 0
    exec "${@:2}"
}

# capped NAME COUNT - prints the PIDs of jobs in one scope.
capped() { in_scope "$1" "${AS_USER[@]}" sh -c 'for _ in $(seq $0); do setsid -f perl -e "$JOB"; done' "$2" </dev/null | cat; }

# Prints the PIDs of a shell without limits, and of its job.
below_shell() {
    local job shell login=/sys/fs/cgroup
    job=$(in_scope below "${AS_USER[@]}" setsid -f sh -c 'perl -e "$JOB" & exec >/dev/null 2>&1; wait' </dev/null)
    shell=$(ps -o ppid= "$job" | xargs)
    if [ -d /run/systemd/system ]; then
        busctl -q call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager StartTransientUnit \
            'ssa(sv)a(sa(sv))' login.scope fail 2 PIDs au 1 "$shell" Slice s user-1000.slice 0
        login+=/user.slice/user-1000.slice/login.scope
    fi
    soon "say $login/cgroup.procs $shell"
    echo "$shell" "$job"
}

is_capped() {
    soon "is \"\$(cat \$(group $1)/{memory,pids,cpu}.max | xargs)\" '209715200 50 90000 100000'"
    kill -USR2 "$1"
    soon "is \$(</proc/$1/comm) job"
    kill -USR1 "$1"
    soon "is \$(</proc/$1/comm) 90000,90000"
}

# Removes cgroups, as a boot would.
forget() { for name; do soon "! test -e /sys/fs/cgroup/$name || rmdir /sys/fs/cgroup/$name"; done; }

scoped() {
    systemd-run -q --scope "$@" "${AS_USER[@]}" setsid -f sh -c \
        'echo $$; exec sleep 999 </dev/null >/dev/null 2>&1 3</sys/fs/cgroup$(cut -d : -f 3 /proc/self/cgroup)/pids.max' | cat
}

units() {
    systemd-run -q -G -u capped -p Type=exec -p User=user -p MemoryMax=60M sleep 999
    systemctl show -P MainPID capped
    systemctl set-property --runtime batch.slice MemoryMax=60M
    scoped --slice batch.slice
    scoped -p MemoryMax=60M -p AllowedCPUs=0
    scoped --slice batch.slice -p TasksMax=9
    scoped -p 'IOReadBandwidthMax=/var/lib/ssid 9M'
    scoped --slice user-1000.slice
    scoped -p RuntimeMaxSec=1h
}

clean_up() {
    for pid; do ssictl kill -s KILL "$pid" || true; done
    for node in n1 n2 n3; do ssictl node uncordon $node; done
    for image in $(ssictl checkpoint ls | grep -Eo "^($(tr ' ' '|' <<<"$*"))-\w+"); do ssictl checkpoint rm "$image" || true; done
    forget pair alone below
}
