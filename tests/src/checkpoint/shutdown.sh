# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of shutdown.rs. They follow those of reboot.sh.

# Jobs on a GPU end at a reboot. What waits for their end from elsewhere must not run its next step, neither then nor after the resume.
watchers() {
    local tmux=(user tmux -L watchers) said
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm /dev/nvidia9' EXIT
    "${tmux[@]}" new -d 'exec sleep 5001' \; neww "echo \$\$ >$LOGS/job.pid; exec sleep 5002 3>/dev/nvidia9" \; neww -n line 'exec bash --norc'
    soon pgrep -fx 'sleep 5002'
    "${tmux[@]}" send -t :line "tail --pid=$(pid job) -f /dev/null; touch $LOGS/next-line" Enter
    soon pgrep -x tail
    start queued "while kill -0 $(pid job); do sleep 0.2; done; touch $LOGS/next-queued"
    # The server of this tmux has the PID in its arguments, too.
    user tmux -L second new -d "while kill -0 $(pid queued); do sleep 0.2; done; touch $LOGS/next-second" \; neww 'exec sleep 5003'
    start pidfd "exec python3 -uc 'import os, select
fd = os.pidfd_open(int(open(\"$LOGS/job.pid\").read())); print(\"waits\"); select.select([fd], [], []); open(\"$LOGS/next-pidfd\", \"w\")'"
    soon says pidfd waits
    # Nothing tells what this one waits for, but it cannot be parked either.
    user tmux -L third new -d 'exec sleep 5004' \; neww "read job <$LOGS/job.pid; exec 3>/dev/nvidia9; : >$LOGS/reads
        while [ -e /proc/\$job ]; do :; done; : >$LOGS/next-unfit"
    soon test -e "$LOGS/reads"
    said=$(ssictl reboot --dry-run | tee /dev/stderr)
    ssictl drain --park --until-boot --end-unmovable >&2
    ssictl resume --parked
    "${tmux[@]}" send -t :line "touch $LOGS/typed" Enter
    soon test -e "$LOGS/typed"
    sleep 3
    lacks next- ls "$LOGS"
    test "$(pgrep -afx 'sleep 500.' | cut -d ' ' -f 3 | sort | xargs)" = '5001 5003 5004'
    grep -c 'would end: .*it waits for process' <<<"$said" | grep -x 4
    end_all
}

# If a park fills the memory, the kernel kills its workers before the programs of users.
workers_die_first() {
    local pid score=
    start_counters
    ssictl drain --park >&2 &
    while [ -z "$score" ] && kill -0 $!; do
        for pid in $(pgrep -xu 1000 ssi-worker); do score=$(cat "/proc/$pid/oom_score_adj") || continue; done
    done
    wait $!
    ssictl resume --parked
    test "$score" = 1000
    end_all
}

die_in_park() {
    start_counters
    at_moment 'ssictl drain --park' 'compgen -G /var/lib/ssid/images/[1-9]*/head' 'pkill -KILL -x ssid'
    talks "${COUNTERS[@]}"
    # As ssid.service does.
    ssid --outdate-images || true
    sync
}

nothing_repeats() {
    soon none_is_parked
    sleep 3
    test "$(pgrep -cf 'done counter$')" = 0
    ssictl checkpoint ls | grep 'has run since'
    ssictl checkpoint ls | grep '^note: [1-9].*it is kept until'
}

is_well() { ssictl status | grep -q 'all is well'; }
has_problem() { refused "$1" ssictl status 2>/dev/null; }
outlasts_park() { systemctl show -P Before "$1" | grep -q ssid-detach; }

# ssid starts before systemd has a directory for transient units, as it does in a boot. Later one of them cannot be ordered.
transient_units() {
    local all=/run/systemd/transient
    systemctl stop ssid
    mv $all $all.aside || true
    systemctl start ssid
    sleep 5
    if [ -d $all.aside ]; then cp -aT $all.aside $all && rm -r $all.aside; fi
    systemd-run -q --unit early --uid 1000 sleep infinity
    soon outlasts_park early
    touch $all/late.service.d
    systemd-run -q --unit late --uid 1000 sleep infinity
    soon has_problem 'may stop services'
    rm $all/late.service.d
    soon outlasts_park late
    soon is_well
    systemctl stop early late
}

status_knows() {
    is_well
    systemctl stop ssid-detach
    refused 'a shutdown would park no program' user ssictl status
    sed -i '1i checkpoints.park_at_shutdown = false' /etc/ssid/ssid.toml
    systemctl restart ssid
    systemctl stop ssid-detach
    is_well
    sed -i 1d /etc/ssid/ssid.toml
    systemctl restart ssid
    is_well
}

# With the time limits that are shipped, a single server outlasts a stall of its daemon.
stall() {
    local pid
    find /usr/local/lib/systemd -path '*/ssid.service.d/emulated.conf' -delete 2>/dev/null || true
    systemctl daemon-reload
    systemctl restart ssid
    pid=$(systemctl show -P MainPID ssid)
    kill -STOP "$pid"
    sleep 10
    kill -CONT "$pid"
    test "$(systemctl show -P MainPID ssid)" = "$pid"
    is_well
}

# No program stands still for a reboot that logind would refuse.
inhibited() {
    start job 'exec sleep infinity'
    systemd-run -q --unit upgrade systemd-inhibit --what=shutdown --who=upgrade sleep infinity
    soon bash -c 'systemd-inhibit --list | grep -q ^upgrade'
    refused 'Call to Reboot failed' systemctl reboot
    ssictl reboot --dry-run | grep 'would be refused now, .*inhibits shutdowns (upgrade'
    refused 'nothing has happened, because process' ssictl reboot --accept losses
    lacks "^ *$(pid job)" ssictl checkpoint ls
    systemctl stop upgrade
    lacks inhibits ssictl reboot --dry-run
    end_all
}

# on_terminal NAME COMMAND - runs a command of root on a terminal, on which `types NAME` types.
on_terminal() {
    mkfifo "$LOGS/$1.keys"
    setsid -f script -qfc "$2" /dev/null <>"$LOGS/$1.keys" &>"$LOGS/$1.log"
}

types() { echo "$2; echo \$((6 * 7))" >"$LOGS/$1.keys" && soon grep -q '42.$' "$LOGS/$1.log"; }

# The notice of a planned reboot goes to a login that takes messages, although other terminals were used later.
notice() {
    start_unfit
    trap 'rm /dev/nvidia9' EXIT
    for name in open closed; do
        on_terminal $name 'exec login -f user'
        soon grep -q '\$ ' "$LOGS/$name.log"
    done
    types open 'chmod g+w $(tty)'
    types closed 'chmod g-w $(tty); touch -a -d tomorrow $(tty)'
    start results "sleep infinity | script -qfc 'chmod g+w \$(tty); touch -a -d \"2 days\" \$(tty); echo ok; exec sleep infinity' /dev/null"
    soon says results 'ok.'
    ssictl reboot --at tomorrow --accept losses
    ssictl reboot cancel
    sleep 2
    lacks 'at risk' cat "$LOGS"/{results,closed}.log
    soon grep -q 'at risk' "$LOGS/open.log"
    pkill -KILL -x script
    end_all
}

hang_in_rc_local() { printf '#!/bin/sh\nexec sleep 5005\n' | install /dev/stdin /etc/rc.local; }

boot_hangs() {
    systemctl -q is-active cron && pgrep -fx 'sleep 5005' && ! systemctl -q is-active multi-user.target
}

# Three counters: in a scope, in a service of their user's manager, and in a job of cron.
start_everywhere() {
    printf '%s\n' '#!/bin/bash' "exec >>$LOGS/\$1.log; echo \$\$ >$LOGS/\$1.pid" \
        "exec bash -c 'exec 3<> <(:); for ((n = 1; ; n++)); do echo \$n; read -rt 0.5 -u 3; done' counter" | install /dev/stdin /usr/local/bin/counter
    echo "* * * * * user mkdir $LOGS/once && counter three" | sed '1i PATH=/usr/local/bin:/usr/bin' >/etc/cron.d/counter
    start one 'exec /usr/local/bin/counter one'
    loginctl enable-linger user
    soon user env XDG_RUNTIME_DIR=/run/user/1000 systemd-run -q --user --unit two /usr/local/bin/counter two
    soon test -s "$LOGS/three.pid"
    rm /etc/cron.d/counter
    talks "${COUNTERS[@]}"
    is_well
}

# Kills ssid when the first program stands still with its image. Notes then that rc.local has not been stopped yet.
kill_ssid_in_park() {
    systemd-run -q --unit unum-test-killer -p DefaultDependencies=no sh -c \
        "until ls /run/ssid/frozen/* 2>/dev/null; do sleep 0.1; done; kill -KILL $(systemctl show -P MainPID ssid); pgrep -fx 'sleep 5005' >/var/tmp/killed"
}

check_everywhere() {
    soon boot_hangs
    soon none_is_parked
    count_once
    grep . /var/tmp/killed
    is_well
}

finish_boot() {
    rm /etc/rc.local /var/tmp/killed /usr/local/bin/counter
    loginctl disable-linger user
    systemctl stop rc-local
    systemctl reset-failed
}
