# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of crowd.rs. The many users have the UIDs from 3001 on.

set -E
STORE=/var/lib/ssid/images
NOTES=/var/tmp/crowd
install -d -m 1777 $NOTES

as() { setpriv --reuid "$1" --regid 100 --clear-groups "${@:2}"; }

soon() {
    for _ in {1..240}; do "$@" && return; sleep 1; done
    echo "never: $*" >&2
    return 1
}

# start UID SCRIPT - makes an account, and starts a program as a login would leave it behind.
start() {
    local scope=()
    if ! grep -q "^u$1:" /etc/passwd; then
        echo "u$1:x:$1:100::/:/bin/sh" >>/etc/passwd
        echo "u$1:*:20000::::::" >>/etc/shadow
    fi
    if [ -d /run/systemd/system ]; then scope=(systemd-run -q --scope "--slice=user-$1.slice"); fi
    "${scope[@]}" setpriv --reuid "$1" --regid 100 --clear-groups setsid -f sh -c "$2" </dev/null &>/dev/null
}

# Each program answers a signal with a line in an open file, and takes that line from its memory and from a temporary file.
start_many() {
    for uid in $(seq 3001 $((3000 + $1))); do
        start "$uid" "uid=$uid; exec 3>>$NOTES/$uid.log"'; echo kept >/tmp/crowd-$uid
            trap "read word </tmp/crowd-$uid; echo $$ \$word \$((turn += 1)) >&3" USR1
            sleep infinity & echo $$ >&3; while :; do wait; done'
    done
    soon have_lines "$1" '^[0-9]*$'
}

have_lines() { [ "$(cat $NOTES/3*.log | grep -c "$2")" = "$1" ]; }

# answer USERS TURN
answer() {
    head -qn 1 $NOTES/3*.log | xargs kill -USR1
    soon have_lines "$1" " kept $2\$"
}

# After a soft reboot, another user wants the temporary name of a parked program as soon as he could log in.
add_rival() {
    printf '%s\n' '[Unit]' After=systemd-user-sessions.service '[Service]' Type=oneshot User=nobody \
        "ExecStart=-/bin/sh -c 'mkdir /tmp/crowd-3001 2>$NOTES/rival'" >/run/systemd/system/rival.service
    systemctl --runtime add-wants multi-user.target rival.service
}

check_rival() { grep 'File exists' $NOTES/rival; }

none_is_parked() {
    local list
    list=$(ssictl checkpoint ls) && ! grep -w parked <<<"$list" >&2
}

end_all() {
    pkill -KILL -G 100
    soon bash -c '! pgrep -G 100'
    soon remove_images
    rm -rf $NOTES /tmp/crowd-*
}

many() {
    start_many 24
    ssictl drain --park | tee /dev/stderr | grep -c 'is parked' | grep -x 24
    ssictl resume --parked
    answer 24 1
    end_all
}

# slow_file PROGRAM
slow_file() {
    # As udev does.
    chmod 666 /dev/fuse
    start 2001 "exec unshare -rm python3 $1 >$NOTES/slow 2>&1"
    soon test -s $NOTES/slow
    diff - $NOTES/slow <<<refused >&2
}

# hold UID MIB - starts a program with so much memory, and prints its PID.
hold() {
    rm -f $NOTES/held
    start "$1" "dd if=/dev/urandom bs=$2M count=1 iflag=fullblock | { head -c 1; echo \$\$ >$NOTES/held; exec sleep infinity; }"
    soon grep -s . $NOTES/held
}

# leave_room MIB - fills the disk, so that root can write this much more.
leave_room() {
    fallocate -l $(($(stat -f -c '%f * %S' /var/lib/ssid) - ($1 << 20))) /var/lib/ssid/filler
}

# Makes the directory that is there now the store.
forget_store() { rm -f /var/lib/ssid/history/store.json; }

# One user stores as many checkpoints as he can.
hoarder() {
    local pid
    mkdir -p $STORE
    mount -t tmpfs -o size=100m,mode=700 small $STORE
    forget_store
    fallocate -l 44M $STORE/other.data
    hold 2001 14
    pid=$(hold 2002 5)
    as 2002 ssictl checkpoint "$pid"
    while as 2002 ssictl checkpoint "$pid"; do :; done
    refused 'to park the running programs' as 2002 ssictl checkpoint "$pid"
    ssictl drain --park | tee /dev/stderr | grep -c 'is parked' | grep -x 2
    ssictl resume --parked
    # The images of the last park make room.
    ssictl drain --park | tee /dev/stderr | grep -c 'is parked' | grep -x 2
    ssictl resume --parked
    end_all
    umount $STORE
    forget_store
}

# The dry run counts a deleted file, which is larger than the disk for images.
scratch() {
    mkdir -p $STORE
    mount -t tmpfs -o size=40m,mode=700 small $STORE
    forget_store
    start 2001 "exec 3<>$NOTES/data; rm $NOTES/data; head -c 48M /dev/urandom >&3; echo full >$NOTES/held; exec sleep infinity"
    soon grep -s . $NOTES/held
    ssictl drain --park --dry-run | tee /dev/stderr | grep 'stays: .* left for images'
    # That program takes no room from another.
    start 2002 "sleep infinity & echo \$! >$NOTES/urgent; exec sleep infinity"
    soon grep -s . $NOTES/urgent
    chrt --fifo --pid 1 "$(<$NOTES/urgent)"
    ssictl drain --park --dry-run --end-unmovable | tee /dev/stderr | grep 'user 2002) would be parked'
    pkill -u 2002
    mount -o remount,size=100m $STORE
    ssictl drain --park --dry-run | tee /dev/stderr | grep '1 would be saved'
    ssictl drain --park | tee /dev/stderr | grep 'is parked'
    ssictl resume --parked
    end_all
    umount $STORE
    forget_store
}

# The disk is full for users, and not for root. The program of the first user would fit only without the others.
shares() {
    local said
    hold 2001 22
    for uid in 2002 2003 2004; do hold $uid 4; done
    leave_room $((($(stat -f -c '%b * %S' /var/lib/ssid) >> 20) / 40 + 30))
    said=$(ssictl drain --park | tee /dev/stderr)
    grep '(user 2001) stays: .* left for images' <<<"$said"
    grep -c 'is parked' <<<"$said" | grep -x 3
    rm /var/lib/ssid/filler
    ssictl resume --parked
    end_all
}

# Users with a huge sparse file, with full quotas for /scratch and for images, and with su at its prompt.
start_awkward() {
    local pid
    start 2002 'truncate -s 10T /tmp/crowd-sparse; echo end >>/tmp/crowd-sparse; exec sleep infinity 3<>/tmp/crowd-sparse'
    pid=$(hold 2003 4)
    chmod 1777 /scratch
    # quotactl_fd(2) with Q_SETQUOTA: 1 MiB.
    python3 -c 'import ctypes, os, struct
assert not ctypes.CDLL(None).syscall(443, os.open("/scratch", 0), 0x80000800, 2003, struct.pack("Q56xQ", 1024, 1))'
    refused quota as 2003 dd if=/dev/urandom of=/scratch/full bs=1M count=2
    start 2003 'cd /scratch; exec tail -f /dev/null >>full'
    while as 2003 ssictl checkpoint "$pid"; do :; done
    refused quota as 2003 ssictl checkpoint "$pid"
    md5sum /scratch/full >$NOTES/sum
    mkdir /srv/marker
    mkfifo -m 666 /run/marker
    setsid -f cat /run/marker </dev/null &>/dev/null
    start 2004 'cd /srv/marker; exec bash -c "exec su < <(exec sleep infinity 3>&1 >/run/marker)" >/run/marker'
    start 2005 'cd /srv/marker; tmux new -d su'
    soon pgrep -xU 2004 su
    soon pgrep -xU 2005 su
}

check_awkward() {
    find /srv/marker -mindepth 1 | diff /dev/null - >&2
    pgrep -xU 2002 sleep
    [ "$(tail -c 4 /tmp/crowd-sparse)" = end ]
    pgrep -xU 2003 dd
    pgrep -xU 2003 tail
    pgrep -xU 2005 su
    md5sum -c $NOTES/sum
}
