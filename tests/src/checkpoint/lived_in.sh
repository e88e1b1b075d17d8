# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of lived_in.rs. The twenty users have the UIDs from 4001 on. Two more have a screen from rc.local.

set -E
DATA=/srv/data
NOTES=/var/tmp/lived-in
WEB=4001 LARGE=4002 REGROUPED=4003 RESULTS=4004 WATCHER=4005
SCREENS=(4021 4022)
# These answer a signal with the next number in their logs.
ASKED=("$WEB" "$LARGE" "$REGROUPED" {4006..4020})

as() { setpriv --reuid "$1" --regid 100 --clear-groups "${@:2}"; }
tmux() { as $WATCHER env LANG=C.UTF-8 tmux "$@"; }

soon() {
    local end=$((SECONDS + 400))
    until "$@" &>/dev/null; do
        if ((SECONDS > end)); then
            { ssictl reboot status; ssictl checkpoint ls; journalctl -u ssid -p warning -n 30; } >&2 || true
            "$@" >&2
            return
        fi
        sleep 3
    done
}

# service NAME LINE... - writes a unit that each boot starts.
service() {
    printf '%s\n' '[Install]' WantedBy=multi-user.target '[Service]' "${@:2}" >"/etc/systemd/system/$1.service"
    ln -s "../$1.service" /etc/systemd/system/multi-user.target.wants/
}

# The store appears when ssid has started without it, and the data when the first attempts to resume have failed.
add_late_disks() {
    install /dev/stdin $NOTES/disks <<'END'
#!/bin/sh
until systemctl -q is-active systemd-user-sessions; do sleep 5; done
sleep 10
losetup --find /srv/store.ext4
while [ -e /run/nologin ]; do sleep 3; done
losetup --find /srv/data.ext4
END
    service late-disks ExecStart=$NOTES/disks
    for disk in store data; do
        mkdir /srv/$disk
        echo "LABEL=$disk /srv/$disk ext4 nofail" >>/etc/fstab
    done
}

shrink_var_lib() {
    mount /srv/lib.ext4 /mnt
    cp -a /var/lib/. /mnt
    fallocate -l $(($(stat -f -c '%a * %S' /mnt) - (8 << 20))) /mnt/filler
    umount /mnt
    echo '/srv/lib.ext4 /var/lib ext4 loop' >>/etc/fstab
}

add_swap() {
    fallocate -l 256M /swap
    chmod 600 /swap
    mkswap -q /swap
    echo '/swap none swap sw' >>/etc/fstab
    install -D -m 644 /dev/stdin /etc/systemd/system/user-$LARGE.slice.d/limit.conf <<<$'[Slice]\nMemoryMax=60M'
}

# su gets its screen a session of logind, and runuser does not.
add_rc_local() {
    install /dev/stdin /etc/rc.local <<END
#!/bin/sh
runuser -u u${SCREENS[0]} -- screen -dmS game sh $NOTES/game
su - u${SCREENS[1]} -c 'screen -dmS game sh $NOTES/game'
touch /run/rc.local.hangs
sleep infinity
END
}

write_programs() {
    echo 'exec sleep infinity' >$NOTES/game
    cat >$NOTES/job <<'END'
exec 3>>"$1.log"
trap 'echo $((turn += 1)) >&3' USR1
sleep infinity &
echo 0 >&3
while :; do wait; done
END
    cat >$NOTES/large <<'END'
open STDOUT, ">>", "$ARGV[0].log"; $| = 1;
sub page { pack("N", shift) x 1024 }
$pages[$_] = page $_ for 0 .. 17000;
$SIG{USR1} = sub { $pages[$_] eq page $_ or die for 0 .. 17000; print ++$turn, "\n" };
print "0\n"; sleep while 1;
END
    cat >$NOTES/results <<'END'
while (++$n) { open RESULT, ">>", $ARGV[0] or die; print RESULT "$n\n"; close RESULT or die; select undef, undef, undef, 0.5 }
END
    cat >$NOTES/busy <<'END'
$| = 1; while (print time, "\n") { select undef, undef, undef, 0.2 }
END
}

set_up() {
    systemctl stop ssid
    rm -rf /var/lib/ssid/* /usr/local/lib/systemd/system/ssid.service.d
    printf '%s\n' '[checkpoints]' 'directory = "/srv/store/images"' 'keep_services = ["web"]' >/etc/ssid/ssid.toml
    mkdir $NOTES
    for uid in {4001..4022}; do
        echo "u$uid:x:$uid:100::/home/u$uid:/bin/sh" >>/etc/passwd
        echo "u$uid:*:20000::::::" >>/etc/shadow
        install -d -o "$uid" "/home/u$uid"
    done
    write_programs
    add_late_disks
    shrink_var_lib
    add_swap
    add_rc_local
    service busy "ExecStart=perl $NOTES/busy" StandardOutput=append:/var/log/busy.log
    service web User=u$WEB Group=www-data WorkingDirectory=$DATA "ExecStart=sh $NOTES/job $WEB" '[Unit]' After=ssid.service
    systemctl daemon-reload
    for disk in store data; do losetup --find /srv/$disk.ext4; done
    systemctl start /var/lib /srv/store $DATA swap.swap busy
    chmod 1777 $DATA
    systemctl start ssid
    systemctl start --no-block rc-local
}

# start UID COMMAND... - starts a program as a login would leave it behind.
start() {
    systemd-run -q --scope "--slice=user-$1.slice" setpriv --reuid "$1" --regid 100 --clear-groups \
        env -C $DATA LANG=C.UTF-8 setsid -f "${@:2}" </dev/null &>/dev/null
}

# Their users also get service managers, which come and go.
# shellcheck disable=SC2009 # pgrep prints no groups.
processes() { ps -U "$(seq -s , 4001 4020)" -o uid=,gid=,pid=,args= --sort pid | grep -E "$NOTES|busy.log"; }
have_counted_to() { for uid in "${ASKED[@]}"; do [ "$(<"$DATA/$uid.log")" = "$(seq 0 "$1")" ] || { echo "$uid has not" && return 1; }; done; }

start_jobs() {
    systemctl start web
    for uid in $REGROUPED {4006..4020}; do start "$uid" sh $NOTES/job "$uid"; done
    start $LARGE perl $NOTES/large $LARGE
    start $RESULTS perl $NOTES/results $DATA/results
    start $WATCHER tmux new -d tail -f /var/log/busy.log
    soon have_counted_to 0
    soon pgrep -xU $WATCHER tail
    usermod -g staff u$REGROUPED
    grep -E '^VmSwap:\s+[0-9]{4,}' "/proc/$(pgrep -U $LARGE)/status"
    processes >$NOTES/processes
}

# of_user UID - prints what the dry run has said below his name.
of_user() { awk -v name="u$1:" '/^[^ ]/ { is_own = $1 == name } is_own' $NOTES/said; }
screen_of() { pgrep -U "$1" -fx 'sleep infinity'; }

all_are_called_kept() {
    ssictl reboot --dry-run | tee $NOTES/said >&2
    for uid in {4001..4020}; do
        of_user "$uid" | grep '^u.*: [1-9][0-9]* programs* to keep'
        lacks '^  would ' of_user "$uid"
    done
    for uid in "${SCREENS[@]}"; do screen_of "$uid" >"$NOTES/screen-$uid"; done
}

are_the_same() { processes | diff $NOTES/processes -; }
none_waits() { lacks '\<parked\>' ssictl checkpoint ls; }

all_are_back() {
    soon are_the_same
    soon none_waits
    soon test -e /run/rc.local.hangs
    for uid in "${SCREENS[@]}"; do
        soon screen_of "$uid"
        screen_of "$uid" | cmp -s - "$NOTES/screen-$uid" || of_user "$uid" | grep -E '^  (would end|warning)'
    done
}

shows_line_after() { (($(tmux capture-pane -p | grep . | tail -n 1) > $1)); }
has_results() { (($(wc -l <$DATA/results) > $1)); }

# all_go_on TURN
all_go_on() {
    for uid in "${ASKED[@]}"; do pkill -USR1 -U "$uid" -f $NOTES; done
    soon have_counted_to "$1"
    soon shows_line_after "$EPOCHSECONDS"
    soon has_results "$(wc -l <$DATA/results)"
    awk '$0 != NR { exit 1 }' $DATA/results
    are_the_same >&2
    soon test -e /run/rc.local.hangs
    for uid in "${SCREENS[@]}"; do
        soon screen_of "$uid"
        test "$(screen_of "$uid" | wc -l)" = 1
    done
    # Nothing was written while the disks were away.
    unshare -m sh -c "umount -l /srv/store $DATA && find /srv/store $DATA -mindepth 1" | diff /dev/null - >&2
}
