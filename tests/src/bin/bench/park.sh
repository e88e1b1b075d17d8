# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016,SC2317
#
# The steps of park.rs.

IMAGES=/var/lib/ssid/images
LOG=/var/tmp/sweep.log
DISK=128M

soon() { until "$@"; do sleep 1; done; }
as_user() { su - user -c "setsid -f $1" </dev/null &>/dev/null; }
uncache() { find "$1" -type f -exec dd if={} iflag=nocache count=0 status=none \;; }
is_resumed() { lacks '\<parked\>' ssictl checkpoint ls 2>/dev/null; }

# The images get the second disk, with a limit for ssid.
limit_disk() {
    systemctl stop ssid
    mkdir -p $IMAGES /etc/systemd/system/ssid.service.d
    echo "/dev/vdb $IMAGES ext4 defaults 0 0" >>/etc/fstab
    printf '[Service]\nIOReadBandwidthMax=/dev/vdb %s\nIOWriteBandwidthMax=/dev/vdb %s\n' $DISK $DISK >/etc/systemd/system/ssid.service.d/disk.conf
    systemctl daemon-reload
    mount $IMAGES
    rm -f /var/lib/ssid/history/store.json
    systemctl start ssid
    cp /tests/static/sweep /usr/local/bin
}

sweep() {
    rm -f $LOG
    as_user "sweep $* >>$LOG"
    soon grep -qs READY $LOG
}

# Has sweep check all its pages. Prints its longest standstill since the last call, in seconds.
standstill() {
    local count
    soon is_resumed
    count=$(wc -l <$LOG)
    pkill -USR1 -x sweep
    while (($(wc -l <$LOG) == count)); do pgrep -x sweep >/dev/null; sleep 1; done
    tail -n 1 $LOG | awk '$1 == "checked" { print $3 / 1000 }' | grep .
}

# 49 programs, which sweep makes 50.
interpreters() {
    as_user "sh -c 'for i in \$(seq 16); do
        setsid -f python3 -c \"import json, os, time; data = os.urandom(24 << 20); time.sleep(1e6)\"
        setsid -f perl -e \"\\\$data{\\\$_} = \\\$_ for 1..10000; sleep\"
    done
    for i in \$(seq 4); do setsid -f Rscript -e \"x = runif(2e6); Sys.sleep(1e6)\"; done
    for i in \$(seq 13); do setsid -f bash -c \"sleep 1000000; true\"; done'"
    are_idle() { (($(pgrep -cu user -x 'python3|perl|R|sleep') == 49)) && ! pgrep -u user -r R,D >/dev/null; }
    soon are_idle
}

end_all() {
    while pkill -KILL -u "${1:-user}"; do sleep 0.5; done
    ssictl checkpoint ls | awk 'NR > 1 { print $1 }' | xargs -r ssictl checkpoint rm >&2 || true
}

with_unum() {
    ssictl drain --park >&2
    uncache $IMAGES
    ssictl resume --parked >&2
}

# Two pre-dumps, a dump, and a restore with lazy pages. Each is on the disk, and no longer cached, before the next begins.
with_criu() {
    local pid last=()
    pid=$(pgrep -x sweep)
    limited() { systemd-run -q --scope -p "IOReadBandwidthMax=/dev/vdb $DISK" -p "IOWriteBandwidthMax=/dev/vdb $DISK" "$@" >&2; }
    for step in 1:pre-dump 2:pre-dump 3:dump; do
        mkdir -p "$IMAGES/criu/${step%:*}"
        limited sh -c '"$@" && sync -f $0' $IMAGES criu "${step#*:}" -t "$pid" -D "$IMAGES/criu/${step%:*}" --track-mem "${last[@]}"
        uncache "$IMAGES/criu/${step%:*}"
        last=(--prev-images-dir "../${step%:*}")
    done
    limited criu lazy-pages -D $IMAGES/criu/3 --daemon
    limited criu restore -D $IMAGES/criu/3 --lazy-pages --restore-detached
}

# grown PROGRAMS USERS FILES - prints the seconds of a park and a resume, and the KiB by which ssid has grown at most.
grown() {
    local began before status
    status=/proc/$(pgrep -xo ssid)/status
    for uid in $(seq 3001 $((3000 + $2))); do
        id "$uid" &>/dev/null || useradd -u "$uid" "u$uid"
        for _ in $(seq "$1"); do setpriv --reuid "$uid" --regid "$uid" --clear-groups setsid -f sleep 1000000 </dev/null &>/dev/null; done
    done
    mkdir /tmp/grown
    head -c $(($3 * 4096)) /dev/urandom | split -b 4096 -a 5 - /tmp/grown/
    chown -R 3001:3001 /tmp/grown
    echo 5 >"${status%/*}/clear_refs"
    before=$(awk '/^VmRSS/ { print $2 }' "$status") began=$EPOCHREALTIME
    ssictl drain --park >&2
    mv /tmp/grown /tmp/grown.old
    ssictl resume --parked >&2
    awk -v began="$began" -v now="$EPOCHREALTIME" -v before="$before" '/^VmHWM/ { print now - began, $2 - before }' "$status"
    (($(pgrep -cx sleep) == $1 * $2 && $(find /tmp/grown -type f | wc -l) == $3))
    rm -r /tmp/grown*
    end_all "$(seq -s , 3001 $((3000 + $2)))"
}
