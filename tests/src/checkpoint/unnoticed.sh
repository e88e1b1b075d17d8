# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of unnoticed.rs, which follow those of reboot.sh. People sit at a client, each at a window of its tmux, and work on n1.

as_user() { runuser -u user -- env XDG_RUNTIME_DIR=/run/user/1000 "$@"; }
desk() { runuser -u user -- tmux -L desk "$@"; }
shows() { desk capture-pane -p -t ":$1" | tee "$LOGS/window-$1.log" | grep -qE -- "$2"; }
types() { desk send-keys -t ":$1" "${@:2}"; }

# window NAME COMMAND PATTERN - opens a window, and waits until it shows that.
window() {
    desk has-session 2>/dev/null || desk new-session -d -x 150 -y 50 'exec sleep infinity'
    desk new-window -n "$1" "$2; echo has ended with \$?; exec sleep infinity"
    soon shows "$1" "$3"
}

# answers NAME COMMAND PATTERN - types a command into a window, and waits for its answer.
answers() {
    types "$1" -R "$2" Enter
    soon shows "$1" "$3"
}

PLACE='echo "at $$ $(tty) $mark $(cut -d: -f3 /proc/self/cgroup) $(loginctl show-session self -P RemoteHost -P State | xargs) ."'

prepare_logins() {
    echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user
    add_bob
    cp /etc/ssh/authorized/{user,bob}
    start echo "exec python3 $TALK serve 7101"
    soon says echo listens
}

log_in_to_work() {
    window idle 'ssh -L 7200:127.0.0.1:7101 n1' '\$ ?$'
    answers idle "mark=here; $PLACE" '^at .* here .*session-.* active'
    grep '^at ' "$LOGS/window-idle.log" >"$LOGS/place"
    window root 'ssh -t n1 sudo -i' '# ?$'
    window vim 'ssh -t n1 tmux new-session vim -u NONE notes' 'notes'
    types vim i 'before the reboot'
    echo -n 'before the reboot' >"$LOGS/typed"
    head -c 12M /dev/urandom >"$LOGS/data"
    # The line is slow until the last reboot is over.
    install /dev/stdin "$LOGS/slow-ssh" <<END
#!/bin/bash
exec ssh "\$@" < <(until [ -e $LOGS/hurry ]; do dd bs=2k count=1 status=none; sleep 1; done; cat)
END
    window rsync "rsync -e $LOGS/slow-ssh --blocking-io --progress $LOGS/data n1:$LOGS/data" '%'
    outside forwarded 127.0.0.1 7200
    talks forwarded
}

log_in_in_vain() {
    window bob 'ssh bob@n1' '\$ ?$'
    window leaves 'ssh -o ServerAliveInterval=10 n1' '\$ ?$'
    answers leaves "echo \$\$ >$LOGS/left.pid; for ((n = 0; ; n++)); do echo \$n | tee -a $LOGS/left.log; sleep 1; done" '^1$'
}

check_logins() {
    answers idle "$PLACE" '^at .* \.$'
    grep '^at ' "$LOGS/window-idle.log" | diff "$LOGS/place" -
    answers root 'echo "I am $(id -un)"' '^I am root'
    types vim ', and after it' Escape ':w' Enter A
    echo -n ', and after it' >>"$LOGS/typed"
    soon as_user ssh n1 "grep -qx '$(<"$LOGS/typed")' notes"
    talks forwarded
    lacks 'has ended' desk capture-pane -p -t :rsync
}

add_hook() { install -D /dev/stdin /etc/ssid/hooks.d/log <<<"#!/bin/sh
echo \"\$@\" >>/var/tmp/hooks.\$(id -u)"; }

lock_bob_at_shutdown() { systemd-run -q -p RemainAfterExit=yes -p 'ExecStop=usermod --lock bob' true; }

# The client of one login has given up, and the user of another one was locked.
check_lost_logins() {
    soon bash -c 'ssictl reboot status | grep -q "its login has not come back"'
    talks left
    # It was stored a second time, to part it from its login.
    [[ $(grep -w "$(pid left)" /var/tmp/hooks.1000 | cut -d ' ' -f 1 | xargs) = freeze*freeze*resume ]]
    lacks 'hook' ssictl reboot status
    ssictl reboot status | grep -A 3 '^bob:' | grep 'is locked'
    test -z "$(pgrep -u bob -x bash)"
}

log_out() {
    local session
    session=$(grep -o 'session-[0-9]*' "$LOGS/place")
    pkill -f "$TALK 127.0.0.1"
    types idle exit Enter
    soon shows idle 'has ended with 0'
    soon as_user ssh n1 "! loginctl show-session ${session#*-}"
    touch "$LOGS/hurry"
    soon shows rsync 'has ended'
    shows rsync 'has ended with 0'
    as_user ssh n1 cat "$LOGS/data" | cmp - "$LOGS/data"
}

# counting NAME - prints a script that counts in the log of that name.
counting() { echo "echo \$\$ >$LOGS/$1.pid; n=0; while sleep 1; do n=\$((n + 1)); echo \$n >>$LOGS/$1.log; done"; }

start_units() {
    for name in user system at cron boot; do counting $name >"$LOGS/$name.sh"; done
    systemctl start user@1000
    as_user systemd-run --user --unit job -p MemoryMax=90M -p Restart=always -p "ExecStopPost=touch $LOGS/stopped" sh "$LOGS/user.sh"
    systemd-run --unit confined --uid user -p MemoryMax=80M -p RuntimeDirectory=job -p PrivateTmp=yes -p ProtectSystem=full -p PrivateDevices=yes \
        -p PermissionsStartOnly=yes -p MemoryDenyWriteExecute=yes -p IPAddressDeny=any sh -c "echo kept | tee /run/job/file >/tmp/private; exec sh $LOGS/system.sh"
    as_user systemd-run --user --unit timed -p RuntimeMaxSec=1d -p Restart=always -p "ExecStopPost=touch $LOGS/stopped" sleep 5006
    as_user at now <<<"sh $LOGS/at.sh"
    as_user crontab - <<<"SHELL=/bin/bash
@reboot flock -n $LOGS/boot.lock sh $LOGS/boot.sh
* * * * * flock -n $LOGS/cron.lock sh $LOGS/cron.sh"
    talks user system at cron
    soon bash -c 'systemctl show -P Before confined | grep -q ssid-detach'
    systemd-run --unit of-root sleep 5007
    ssictl reboot --dry-run | tee "$LOGS/said" >&2
    grep 'would end: .* sleep: it runs in of-root.service' "$LOGS/said"
    for name in user system at cron; do cat "/proc/$(pid $name)/cgroup"; done >"$LOGS/cgroups"
}

limit_of() { cat "/sys/fs/cgroup$(cut -d : -f 3 "/proc/$(pid "$1")/cgroup")/memory.max"; }

check_units() {
    talks user system at cron boot
    for name in user system at cron; do
        cat "/proc/$(pid $name)/cgroup"
        sort -c -n -u "$LOGS/$name.log" >&2
    done | diff "$LOGS/cgroups" -
    test "$(pgrep -cfx "sh $LOGS/boot.sh") $(pgrep -cfx '.*sleep 5006')" = '1 1'
    test "$(limit_of user) $(limit_of system) $(</run/job/file)" = "$((90 << 20)) $((80 << 20)) kept"
    test ! -e "$LOGS/stopped" -a ! -e /tmp/private
    local root
    root=/proc/$(pid system)/root
    test "$(<"$root/tmp/private")" = kept -a ! -e "$root/dev/vda" -a ! -w "$root/etc"
    as_user systemctl --user is-active job
    systemctl is-active "$(basename "$(<"/proc/$(pid system)/cgroup")")"
}

# They are units like any other: they clean up, and their names become free.
stop_units() {
    soon bash -c '! compgen -G "/run/user/1000/systemd/user/*.d/*anchor*" && ! compgen -G "/run/systemd/system/*.d/*anchor*" | grep -v jupyterhub'
    as_user crontab -r
    as_user systemctl --user stop job
    systemctl stop "$(basename "$(<"/proc/$(pid system)/cgroup")")"
    test -e "$LOGS/stopped" -a ! -e "/proc/$(pid user)" -a ! -e "/proc/$(pid system)" -a ! -e /run/job
    as_user systemd-run --user --unit job true
}

start_database() {
    echo "listen_addresses = '*'" >"$(echo /etc/postgresql/*/main)/conf.d/all.conf"
    sed -i '1i host all postgres samenet trust' /etc/postgresql/*/main/pg_hba.conf
    systemctl enable --now postgresql
    soon pg_isready
    echo "echo 'create temp sequence s;'; while sleep 1; do echo \"select nextval('s');\"; done" >"$LOGS/queries.sh"
    start queries "sh $LOGS/queries.sh | psql -qAt -h localhost -U postgres"
    talks queries
}

# The name service has modules, and does not know this user.
with_stranger() {
    systemd-run -q --scope setpriv --reuid 4242 --regid 4242 --clear-groups setsid -f sleep 5005 </dev/null &>/dev/null
    ssictl reboot --dry-run | grep '^user 4242: '
    pkill -u 4242
}

name_database() {
    ssictl reboot --dry-run | tee "$LOGS/said" >&2
    grep 'postgresql@.* has clients whose' "$LOGS/said"
    grep 'loses .*:5432' "$LOGS/said"
    printf '[checkpoints]\nkeep_services = ["postgresql"]\n' >>/etc/ssid/ssid.toml
    systemctl restart ssid
    ssictl reboot --dry-run >"$LOGS/said"
    grep 'is kept with its old libraries' "$LOGS/said"
    lacks :5432 cat "$LOGS/said"
}

begin_transaction() {
    window psql 'psql -h n1 -U postgres' '=#'
    answers psql 'begin; create table t (n int); insert into t values (41); ' 'INSERT 0 1'
}

commit_transaction() {
    answers psql 'update t set n = n + 1; commit; ' 'COMMIT'
    test "$(psql -h n1 -U postgres -Atc 'select n from t')" = 42
}

check_database() {
    talks queries
    pkill -f "$LOGS/queries.sh"
    soon bash -c '! compgen -G "/etc/systemd/system/*.d/*parked*"'
    systemctl restart postgresql
    soon pg_isready
    test "$(runuser -u postgres -- psql -Atc 'select n from t')" = 42
}

hub() { python3 "$LOGS/unnoticed.py" "$@"; }

start_hub() {
    id anna &>/dev/null || useradd --create-home --shell /bin/bash --password '*' anna
    mkdir -p /etc/jupyterhub
    hub configuration >>/etc/jupyterhub/jupyterhub_config.py
    systemctl enable --now jupyterhub
}

# A job works in a mount that no boot makes again.
start_on_fuse() {
    as_user mkdir -p /home/user/far
    systemd-run -q --scope --slice=user-1000.slice runuser -u user -- sshfs n2:/tmp /home/user/far
    start far 'cd /home/user/far; while sleep 1; do echo x; done >>out'
    soon as_user test -s /home/user/far/out
}

check_fuse() {
    soon bash -c "ssictl reboot status | grep 'waits: $(pid far) .* is not mounted'"
    refused '/home/user/far is not mounted' as_user ssictl resume "$(pid far)"
    test -z "$(ls /home/user/far)"
    as_user sshfs n2:/tmp /home/user/far
    # ssid itself may still be trying.
    as_user ssictl resume "$(pid far)" || soon test -e "/proc/$(pid far)"
    kill "$(pid far)"
}

# Root of n1 makes homes there. The people at n2 have other homes, but both nodes share /srv/work.
serve_files() {
    install -d -m 777 /srv/work
    printf '%s\n' '/home n1(rw,sync,no_subtree_check,no_root_squash)' '/srv/work *(rw,sync,no_subtree_check,no_root_squash)' >/etc/exports
    systemctl enable --now nfs-server
    exportfs -r
}

mount_from_n3() {
    for path; do
        mkdir -p "$path"
        echo "n3:$path $path nfs defaults 0 0" >>/etc/fstab
        mount "$path"
    done
    systemctl daemon-reload
}

job_talks() { LOGS=/srv/work talks job; }

start_job() {
    local LOGS=/srv/work
    counting job >"$LOGS/job.sh"
    start job "cd $LOGS; exec sh job.sh"
    talks job
}
