# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of reboot.rs. Each program has its output in $LOGS/NAME.log, and its PID in $LOGS/NAME.pid.

set -E
LOGS=/home/user/reboot
install -d -m 777 $LOGS
TALK=$LOGS/reboot.py

soon() {
    for _ in {1..300}; do "$@" && return; sleep 1; done
    echo "never: $*" >&2
    tail -n 3 $LOGS/*.log >&2
    return 1
}

# start NAME SCRIPT [UID] - starts a program of the user, as a login would leave it behind.
start() {
    local scope=() uid=${3:-1000}
    if [ -d /run/systemd/system ]; then scope=(systemd-run -q --scope "--slice=user-$uid.slice"); fi
    rm -f "$LOGS/$1".{log,pid}
    "${scope[@]}" setpriv --reuid "$uid" --regid "$uid" --clear-groups setsid -f \
        sh -c "exec >>$LOGS/$1.log 2>&1; echo \$\$ >$LOGS/$1.pid; $2" </dev/null &>/dev/null
    soon test -s "$LOGS/$1.pid"
}

# outside NAME ARGUMENT... - starts reboot.py as root, who has no programs. A single machine has a network namespace for it.
outside() {
    local within=()
    if [ -e /run/netns/outside ]; then within=(ip netns exec outside); fi
    "${within[@]}" setsid -f python3 $TALK "${@:2}" </dev/null &>"$LOGS/$1.log"
}

pid() { cat "$LOGS/$1.pid"; }
last() { tail -n 1 "$LOGS/$1.log"; }
says() { [[ $(last "$1") =~ ^($2)$ ]]; }
is_beyond() { says "$1" '[0-9]+' && (($(last "$1") > $2)); }

# talks NAME... - their echoes go on, beyond those that were under way.
talks() {
    for name; do
        soon says "$name" '[0-9]+'
        soon is_beyond "$name" $(($(last "$name") + 5))
    done
}

none_is_parked() { lacks '\<parked\>' ssictl checkpoint ls 2>/dev/null; }

end_all() {
    pkill -KILL -f $TALK || true
    pkill -KILL -u 1000 || true
    soon remove_images
    # The namespace would take the link along only later.
    ip link delete inner 2>/dev/null || true
    ip netns delete outside 2>/dev/null || true
    rm -rf $LOGS /var/tmp/reboot.{lock,busy}
}

connect_outside() {
    ip netns add outside
    ip link add inner type veth peer outer netns outside
    ip address add 192.0.2.1/24 dev inner
    ip address add 2001:db8::1/64 dev inner nodad
    ip -n outside address add 192.0.2.2/24 dev outer
    ip -n outside address add 2001:db8::2/64 dev outer nodad
    ip link set inner up
    ip -n outside link set outer up
    outside echo serve 7100
    soon says echo listens
}

# park - parks all, and fails at any warning.
park() { lacks warning ssictl drain --park --strict; }

both_directions() {
    connect_outside
    start four "exec python3 $TALK 192.0.2.2 7100"
    start six "exec python3 $TALK 2001:db8::2 7100"
    start server "exec python3 $TALK serve 7101"
    soon says server listens
    outside client 192.0.2.1 7101
    outside client6 2001:db8::1 7101
    start bound 'exec socat TCP-LISTEN:7102,bind=192.0.2.1,fork SYSTEM:"echo here"'
    talks four six client client6
    for _ in 1 2; do
        park
        sleep 3
        ssictl resume --parked
        talks four six client client6
        ip netns exec outside socat -u TCP:192.0.2.1:7102 - | grep -x here
    done
    park
    ip address delete 192.0.2.1/24 dev inner
    refused 'an address that this machine lacks' ssictl resume "$(pid bound)"
    ip address add 192.0.2.1/24 dev inner
    ssictl resume "$(pid bound)"
    end_all
}

add_bob() { id bob &>/dev/null || useradd --uid 1700 --create-home --shell /bin/bash --password '*' bob; }

# Programs of two users talk over the loopback interface. A third one talks to root, whose program is not parked.
start_local() {
    add_bob
    start server "exec python3 $TALK serve 7101" 1700
    outside echo serve 7100
    soon says server listens
    soon says echo listens
    start four "exec python3 $TALK 127.0.0.1 7101"
    start six "exec python3 $TALK ::1 7101"
    talks four six
    for _ in 1 2; do
        park
        sleep 3
        ssictl resume --parked
        talks four six
    done
    # One end waits for the other.
    park
    ssictl resume "$(pid four)"
    ssictl resume "$(pid six)"
    sleep 3
    ssictl resume "$(pid server)"
    talks four six
    start third "exec python3 $TALK 127.0.0.1 7100"
    talks third
    # It has sent all, and waits for an answer.
    start asks "exec python3 $TALK ask 7100"
    soon says asks waits
    refused 'to 127.0.0.1:7100' ssictl drain --park --dry-run --strict
    ssictl drain --park 2>&1 | tee /dev/stderr | grep -c '^warning: .* loses .*127.0.0.1:710' | grep -x 2
}

check_local() {
    add_bob
    soon ssictl resume --parked
    soon none_is_parked
    talks four six
    is_reset third
    is_reset asks
    # The second start of a client finds that the server's connection is still there.
    kill -STOP "$(pid server)"
    sleep 3
    kill -KILL "$(pid four)"
    soon test ! -e "/proc/$(pid four)"
    ssictl restart "$(pid four)"
    is_reset four
    end_all
}

# A client is parked while it connects, and another one cannot be parked.
unfinished_peers() {
    add_bob
    start server "exec python3 $TALK busy 7101" 1700
    soon says server listens
    start queued "exec python3 $TALK 127.0.0.1 7101"
    soon bash -c 'ss -Ht state established | grep -q :7101'
    start early "exec python3 $TALK 127.0.0.1 7101"
    soon bash -c 'ss -Ht state syn-sent | grep -q :7101'
    park
    ssictl resume --parked
    kill -USR1 "$(pid server)"
    talks queued early
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm /dev/nvidia9' EXIT
    start unfit "exec python3 $TALK 127.0.0.1 7101 3>/dev/nvidia9"
    talks unfit
    ssictl drain --park 2>&1 | tee /dev/stderr | grep -c "^warning: $(pid server) .* loses .*127.0.0.1" | grep -x 1
    end_all
}

# Only the park itself finds that a job has a pidfd of a process that stays. That costs neither its tmux nor the client of that.
unforeseen_job() {
    local tmux=(user tmux -L unforeseen)
    "${tmux[@]}" new -d 'exec sleep 5001' \; neww "python3 -c 'import os, signal; os.pidfd_open(1); open(\"$LOGS/holds\", \"w\"); signal.pause()'; touch $LOGS/next"
    start waits "exec ${tmux[*]:1} wait-for never"
    soon test -e $LOGS/holds
    ssictl reboot --dry-run | tee /dev/stderr | grep 'would end: .* python3, because of .*pidfd'
    ssictl drain --park --until-boot --end-unmovable 2>&1 | tee /dev/stderr | grep -c '^warning:\| stays: ' | grep -x 1
    ssictl resume --parked
    kill -0 "$(pid waits)"
    pgrep -fx 'sleep 5001'
    test ! -e $LOGS/next
    end_all
}

# The dry run of a reboot includes the tmux in which it is typed.
asked_in_tmux() {
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm /dev/nvidia9; gpasswd -d user ssi' EXIT
    groupadd -f --system ssi
    usermod -aG ssi user
    local tmux=(runuser -u user -- tmux -L asks)
    asks() {
        rm -f $LOGS/done
        "${tmux[@]}" neww "ssictl reboot --dry-run >$LOGS/said.log 2>&1; touch $LOGS/done"
        soon test -e $LOGS/done
        tee /dev/stderr <$LOGS/said.log
    }
    "${tmux[@]}" new -d 'exec sleep 5001'
    asks | grep -x 'user: 1 program to keep'
    lacks 'warning:|would end' grep -A 9 ^user: $LOGS/said.log
    "${tmux[@]}" neww 'exec sleep 5002 3>/dev/nvidia9'
    asks | grep 'would end: .* sleep'
    end_all
}

is_reset() { soon says "$1" 'ECONNRESET|EPIPE' && kill -0 "$(pid "$1")"; }

only_once() {
    connect_outside
    start again "exec python3 $TALK 192.0.2.2 7100"
    talks again
    park
    ssictl resume --parked
    talks again
    kill -KILL "$(pid again)"
    soon test ! -e "/proc/$(pid again)"
    ssictl restart "$(pid again)"
    is_reset again
    kill -KILL "$(pid again)"

    start suspended "exec python3 $TALK 192.0.2.2 7100"
    talks suspended
    user ssictl suspend "$(pid suspended)" 2>&1 | grep loses
    user ssictl resume "$(pid suspended)"
    is_reset suspended
    kill -KILL "$(pid suspended)"

    # The peer of an image that is removed hears of that.
    start server "exec python3 $TALK serve 7101"
    soon says server listens
    outside client 192.0.2.1 7101
    talks client
    user ssictl status | tee /dev/stderr | grep -E 'Cost: [1-9][0-9]* process.* of yours'
    ssictl ps --user user | grep -E "^ *$(pid server) .* home .* user .* serve 7101$"
    park
    sleep 3
    says client '[0-9]+'
    ssictl status | tee /dev/stderr | grep -E 'Stored: [0-9]+ parked'
    refused 'it is parked' ssictl why "$(pid server)" --reboot
    refused 'would be lost for good' script -qec "ssictl checkpoint rm $(pid server)" /dev/null <<<n
    user ssictl ps --state parked | grep "^ *$(pid server) "
    user ssictl checkpoint rm "$(pid server)"
    soon says client 'ECONNRESET|EPIPE'

    start homeless "exec python3 $TALK 192.0.2.2 7100"
    start reader "exec bash -c 'cat </dev/tcp/192.0.2.2/7100; echo status \$?'"
    soon pgrep -x cat
    talks homeless
    park
    ip address delete 192.0.2.1/24 dev inner
    ssictl resume --parked 2>&1 | grep 'lost its connection to 192.0.2.2:7100'
    is_reset homeless
    # A reader must not take the loss for the end of the data.
    soon says reader 'status .'
    says reader 'status 1'
    end_all
}

# One watcher is larger than what it watches, so it is stored later. The other is smaller, so it is built earlier.
start_watchers() {
    : >/var/tmp/reboot.busy
    chown user /var/tmp/reboot.busy
    start job "exec flock /var/tmp/reboot.lock sleep infinity"
    soon bash -c "! flock -n /var/tmp/reboot.lock true"
    local large='import os, sys, time; memory = os.urandom(20 << 20); print("watches", flush=True)'
    start watcher "exec python3 -c '$large
while os.path.exists(\"/proc/$(pid job)\"): time.sleep(0.2); print(file=open(\"/var/tmp/reboot.busy\", \"a\"))
print(\"the job has gone\")'"
    start early "echo watches; while kill -0 $(pid watcher); do sleep 0.1; done; echo the watcher has gone"
    # Its inotify file gets events after it is stored.
    start tail "tail -f --pid=$(pid watcher) /var/tmp/reboot.busy >/dev/null; echo the watcher has gone"
    soon says watcher watches
}

check_watchers() {
    soon none_is_parked
    soon kill -0 "$(pid watcher)"
    sleep 3
    for name in job watcher early tail; do kill -0 "$(pid $name)"; done
    says watcher watches
    says early watches
    test ! -s $LOGS/tail.log
}

start_many() { for n in {1..32}; do start "many$n" 'exec sleep 5004'; done; }

check_many() {
    soon none_is_parked
    soon bash -c '(($(pgrep -cfx "sleep 5004") == 32))'
    lacks 'are not ready' cat /var/log/ssid.log
}

# add_address NUMBER - gives an installed machine an IPv6 address that comes back after a boot.
add_address() {
    local file device
    device=$(ip -o -4 address | awk '$2 != "lo" { print $2; exit }')
    file=$(networkctl status "$device" --json=short | python3 -c 'import json, sys; print(json.load(sys.stdin)["NetworkFile"])')
    mkdir -p "/etc/systemd/network/${file##*/}.d"
    printf '[Network]\nAddress=2001:db8::%s/64\n' "$1" >"/etc/systemd/network/${file##*/}.d/six.conf"
    networkctl reload
    soon bash -c "ip -6 address show -tentative | grep -q 2001:db8::$1/"
}

# A job of cron would take the lock of a parked one.
add_rival() {
    echo "@reboot user flock -n /var/tmp/reboot.lock echo second copy >$LOGS/cron.log || echo locked >$LOGS/cron.log" >/etc/cron.d/rival
}

# A program with a device cannot be parked.
start_unfit() {
    mknod -m 622 /dev/nvidia9 c 1 11
    start unfit 'exec sleep 5002 3>/dev/nvidia9'
    soon test -e "/proc/$(pid unfit)/fd/3"
}

# Windows of a tmux wait for unfit jobs: a script, and a command line. Their next steps must not run.
unfit_jobs() {
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm /dev/nvidia9' EXIT
    local tmux=(user tmux -L unfit)
    "${tmux[@]}" new -d 'exec sleep 5001' \; neww -n script 'exec bash --norc' \; neww -n line 'exec bash --norc'
    "${tmux[@]}" send -t :script "bash -c 'timeout 9000 sleep 5002 3>/dev/nvidia9; touch $LOGS/next'" Enter
    "${tmux[@]}" send -t :line "sleep 5003 & sleep 5002 3>/dev/nvidia9 | (cat; touch $LOGS/next); touch $LOGS/next" Enter
    soon bash -c '(($(pgrep -cfx "sleep 5002") == 2))'
    ssictl drain --park --until-boot --end-unmovable 2>&1 | grep -c 'has ended' | grep -qx '[23]'
    ssictl resume --parked
    for window in script line; do
        "${tmux[@]}" send -t :$window "touch $LOGS/$window" Enter
        soon test -e $LOGS/$window
    done
    test ! -e $LOGS/next
    test "$(pgrep -afx 'sleep 500.' | cut -d ' ' -f 3 | sort | xargs)" = '5001 5003'
    end_all
}

# The program has a device while its state is `running` or `locked`. In place of NVIDIA's tool, a script tells it that state.
with_hook() {
    mknod -m 622 /dev/nvidia9 c 1 11
    trap 'rm -r /dev/nvidia9 /etc/ssid/hooks.d /usr/local/bin/{cuda-checkpoint,nvidia-smi}' EXIT
    install /dev/stdin /usr/local/bin/nvidia-smi <<<$'#!/bin/sh\necho Enabled'
    install -D -m 755 -t /etc/ssid/hooks.d /root/cuda
    install -m 755 /dev/stdin /usr/local/bin/cuda-checkpoint <<END
#!/bin/bash
[ "\${@: -1}" = "\$(<$LOGS/gpu.pid)" ] || exit 1
[ "\$1" = --get-state ] && exec tail -n 1 $LOGS/gpu.log
echo "\$UID \$2" >>$LOGS/calls
echo "\$2" >$LOGS/gpu.wish
until [ ! -e $LOGS/gpu.wish ]; do sleep 0.1; done
END
    start gpu "exec python3 -uc 'import os, time
device, states = open(\"/dev/nvidia9\", \"w\"), dict(lock=\"locked\", checkpoint=\"checkpointed\", restore=\"locked\", unlock=\"running\")
print(\"running\")
while not time.sleep(0.1):
    if os.path.exists(\"$LOGS/gpu.wish\") and (wish := open(\"$LOGS/gpu.wish\").read().strip()):
        device = None if wish == \"checkpoint\" else device or open(\"/dev/nvidia9\", \"w\")
        print(states[wish]); os.remove(\"$LOGS/gpu.wish\")'"
    soon says gpu running
    is_back() {
        test "$(xargs <$LOGS/calls)" = '1000 lock 1000 checkpoint 1000 restore 1000 unlock'
        rm $LOGS/calls
        says gpu running
        find "/proc/$(pid gpu)/fd" -lname /dev/nvidia9 | grep -q .
    }
    { ssictl drain --park --dry-run 2>&1 || true; } | grep 'calls no hook'
    test ! -e $LOGS/calls
    ssictl drain --park --until-boot --end-unmovable | grep "^$(pid gpu) .* is parked"
    ssictl resume --parked
    is_back
    user ssictl suspend "$(pid gpu)"
    user ssictl resume "$(pid gpu)"
    is_back
    # No image can be written.
    mount -o bind,ro /var/lib/ssid/images{,}
    refused 'ead-only' user ssictl suspend "$(pid gpu)"
    umount /var/lib/ssid/images
    is_back
    end_all
}

# One job knows the path of a mount of its user. The other has a file open there, which ssid does not examine.
on_fuse() {
    local far=/tmp/reboot.far
    chmod 666 /dev/fuse
    install -d -o user $far /var/tmp/reboot.files
    setsid -f socat TCP-LISTEN:7300,bind=127.0.0.1,reuseaddr,fork EXEC:/usr/lib/openssh/sftp-server </dev/null &>/dev/null
    mount_it() { user sshfs -o directport=7300 127.0.0.1:/var/tmp/reboot.files $far; }
    soon mount_it
    user mkdir $far/work
    user tee $far/work/input <<<input
    start open "exec >>$far/work/open 2>&1 3<$far/work/input; while sleep 1; do echo \$((n += 1)); done"
    start inside "cd $far; while sleep 1; do echo x >>inside; done"
    start later "exec sh -c 'while sleep 1; do echo x >>\$0/later; done' $far"
    start told "OUT=$far exec sh -c 'while sleep 1; do echo x >>\$OUT/told; done'"
    ln -sf /var/tmp/reboot.files/work/open "$LOGS/open.log"
    talks open
    soon test -s /var/tmp/reboot.files/later -a -s /var/tmp/reboot.files/inside
    refused "$far/work/" user ssictl checkpoint "$(pid open)"
    ssictl drain --park --dry-run 2>&1 | grep -c "waits until its user mounts $far again" | grep -x 4
    refused 'sshfs (user 1000) stays' ssictl drain --park
    soon umount $far
    for name in open inside later told; do refused "$far is not mounted" user ssictl resume "$(pid $name)"; done
    test -z "$(ls $far)"
    echo other >/var/tmp/reboot.files/work/input
    rm /var/tmp/reboot.files/inside
    mount_it
    refused "$far/work/input has changed" user ssictl resume "$(pid open)"
    user tee $far/work/input <<<input
    for name in open inside later told; do user ssictl resume "$(pid $name)"; done
    talks open
    awk '$1 != NR { exit 1 }' "$LOGS/open.log"
    soon test -s /var/tmp/reboot.files/inside
    umount --lazy $far
    pkill -x socat
    end_all
    rm -r $far /var/tmp/reboot.files
}

# in_unit NAME ARGUMENT... - runs a transient unit with a private /tmp, whose command ends in a `sleep` of the user.
in_unit() {
    systemd-run -q --unit "$1" -p PrivateTmp=yes "${@:2}"
    systemctl show -P MainPID "$1" >"$LOGS/$1.pid"
    soon grep -qx sleep "/proc/$(pid "$1")/comm"
}

# What a hardened unit cannot get again is said beforehand, or keeps its program from running less confined.
hardened_units() {
    local said
    in_unit files --uid user -p TemporaryFileSystem=/srv:mode=777 sh -c 'mkfifo /tmp/fifo; exec sleep infinity'
    install -d -m 777 "/proc/$(pid files)/root/tmp/common"
    install -o user /dev/null "/proc/$(pid files)/root/tmp/common/mine"
    in_unit hides --uid user sleep infinity
    nsenter --target "$(pid hides)" --mount mount -t tmpfs -o ro hidden /opt
    # systemd leaves the last filter on a slice that runs.
    in_unit filtered --uid user --slice system-filtered sleep infinity
    systemctl set-property --runtime system-filtered.slice IPAddressDeny=multicast
    systemctl set-property --runtime system-filtered.slice IPAddressDeny=
    said=$(ssictl reboot --dry-run 2>&1) || true
    echo "$said" >&2
    grep -q "$(pid files) .*loses what is in /srv" <<<"$said"
    grep -q "$(pid files) .*loses /tmp/common/mine" <<<"$said"
    grep -q "$(pid filtered) .*by a BPF program" <<<"$said"
    systemctl stop system-filtered.slice
    ssictl drain --self --until-boot --park
    user ssictl resume "$(pid files)"
    test -p "/proc/$(pid files)/root/tmp/fifo"
    refused 'no longer gets its mount at /opt' user ssictl resume "$(pid hides)" --force
    ssictl resume "$(pid hides)" --force
    systemctl stop files hides
    # While systemd does not answer, a stored program would run outside the slice of its user.
    start plain 'exec sleep infinity'
    user ssictl suspend "$(pid plain)"
    pkill -STOP -x dbus-daemon
    said=$(ssictl resume "$(pid plain)" 2>&1) || true
    pkill -CONT -x dbus-daemon
    grep 'systemd does not take it into user-1000.slice' <<<"$said"
    soon ssictl resume "$(pid plain)"
    grep /user-1000.slice/ "/proc/$(pid plain)/cgroup"
    ssictl node uncordon n1
    end_all
}

COUNTERS=(one two three)

start_counters() {
    for name in "${COUNTERS[@]}"; do
        start "$name" "exec bash -c 'exec 3<> <(:); for ((n = 1; ; n++)); do echo \$n; read -rt 0.2 -u 3; done' counter"
    done
    talks "${COUNTERS[@]}"
}

# Each runs once, and has neither repeated nor left out a number.
count_once() {
    talks "${COUNTERS[@]}"
    test "$(pgrep -cf 'done counter$')" = 3
    for name in "${COUNTERS[@]}"; do awk '$0 != NR { exit 1 }' "$LOGS/$name.log"; done
}

# Each that does not run must have an image.
continue_counters() {
    # The stub of a resume that was cut off has the PID until the module gives up its arrival.
    soon bash -c '! pgrep -f ^ssi-stub'
    ssictl resume --parked || true
    for name in "${COUNTERS[@]}"; do kill -0 "$(pid "$name")" 2>/dev/null || ssictl restart "$(pid "$name")"; done
    soon remove_images
}

has_part() { compgen -G "/var/lib/ssid/images/[1-9]*/$1"; }
has_frozen() { set -- "$1" /run/ssid/frozen/*; [ -e "$2" ] && (($# > $1)); }
has_ended_one() { for name in "${COUNTERS[@]}"; do kill -0 "$(pid "$name")" || return 0; done; return 1; }
has_used_one() { grep -q 'may have run' /var/lib/ssid/images/*/head; }
runs_one() { pgrep -f 'done counter$'; }

# at_moment COMMAND CONDITION ACTION - starts the command, and acts as soon as the condition holds or the command has ended.
at_moment() {
    $1 &>/dev/null &
    until $2 &>/dev/null || ! kill -0 $! 2>/dev/null; do :; done
    $3
    sleep 2
}

local_work() {
    install -d -o user /scratch /scratch/old
    trap 'rm -r /scratch' EXIT
    sleep 3
    start plain 'exec sleep infinity'
    ssictl drain --self --dry-run --strict 2>&1 | grep 'user 1000 has files in /scratch'
    mkdir /crowded
    mount -t tmpfs crowded /crowded
    (cd /crowded && seq 50000 | xargs mkdir)
    start deep 'exec env WORK=/crowded/7/work sleep infinity'
    refused "$(pid deep) sleep may work in /crowded" ssictl drain --self --dry-run --strict
    kill "$(pid deep)"
    ssictl drain --self --dry-run 2>&1 | grep '/crowded is too large to be searched'
    umount /crowded
    rmdir /crowded
    start job 'exec env WORK=/scratch/old sleep infinity'
    start agent 'exec ssh-agent -D -a /tmp/reboot.agent'
    soon test -S /tmp/reboot.agent
    start signer 'exec env SSH_AUTH_SOCK=/tmp/reboot.agent sleep infinity'
    refused "$(pid job) sleep may work in /scratch" ssictl drain --self --dry-run --strict
    said=$(ssictl drain --self --until-boot --park)
    grep "^$(pid job) .* is parked" <<<"$said"
    grep "^$(pid plain) .* moved to" <<<"$said"
    grep "^$(pid signer) .* moved to .*together with $(pid agent)" <<<"$said"
    ssictl resume --parked
    ssictl node uncordon n1 --bring-back
    end_all
    rm -f /tmp/reboot.agent
}

asks_first() {
    ssictl reboot --if-needed | grep 'needs no reboot'
    refused 'only root' user ssictl reboot
    refused 'no time in the future' ssictl reboot --at never
    ssictl reboot --at '+2 hours' --accept warnings
    start_unfit
    systemctl start unum-reboot.service
    soon bash -c 'ssictl reboot status | grep "was given up: .*--accept losses"'
    ssictl reboot --dry-run | grep -A 9 '^user: ' | grep "would end: $(pid unfit) sleep"
    refused '`--accept losses`' ssictl reboot --accept warnings
    ssictl reboot --at '23:59 tomorrow' --accept losses
    user ssictl reboot status --news | grep "would end: $(pid unfit) sleep"
    lacks 'sleep' setpriv --reuid 1001 --regid 1001 --clear-groups ssictl reboot status
    ssictl reboot cancel
    lacks . user ssictl reboot status --news
    refused 'no reboot is planned' ssictl reboot cancel
    kill -0 "$(pid unfit)"
}

tells_afterwards() {
    ssictl reboot status | grep -A 9 '^user: [0-9]* programs* kept' | grep "ended: $(pid unfit) sleep"
    lacks 'sleep' setpriv --reuid 1001 --regid 1001 --clear-groups ssictl reboot status
    su - user -c 'bash -lic true' 2>&1 | grep "ended: $(pid unfit) sleep"
    lacks . user ssictl reboot status --news
}
