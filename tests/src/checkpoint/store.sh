# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016,SC2154
#
# The steps of store.rs. They follow those of reboot.sh and pause.sh.

FILLER=/var/lib/ssid/lost+found/filler
OTHER_DISK=/var/lib/ssid/lost+found/disk
RECORD=/var/lib/ssid/history/store.json

configure() { sed -i "1i $1 # store" /etc/ssid/ssid.toml; }
unconfigure() { sed -i '/# store$/d' /etc/ssid/ssid.toml; }
has_image() { ssictl checkpoint ls | grep "^ *$(pid "$1")-" >/dev/null; }
has_no_image() { lacks "^ *$(pid "$1")-" ssictl checkpoint ls 2>/dev/null; }
is_gone() { ! kill -0 "$(pid "$1")" 2>/dev/null; }
is_read() { test -z "$(ls /run/ssid/filling 2>/dev/null)"; }

# goes_within NAME SECONDS - whether the list of images says that.
goes_within() {
    ssictl checkpoint ls -o json | python3 -c 'import json, sys, time
images = json.load(sys.stdin)
ends = [one.get("expires_ms") for one in images if one["id"].startswith(sys.argv[1] + "-")]
sys.exit(not (ends[0] and ends[0] / 1000 <= time.time() + int(sys.argv[2])))' "$(pid "$1")" "$2"
}

# leave MIB BLOCKS - fills the disk of the store. BLOCKS is %a for those that users can have, or %f for those of root.
leave() {
    mkdir -p $FILLER
    trap 'rm -rf $FILLER' EXIT
    fallocate -l $(($(stat -fc "$2 * %S" $FILLER) - ($1 << 20))) $FILLER/large
}

resume_and_kill() {
    sweep old 24
    park
    ssictl resume --parked
    soon is_read
    kill -KILL "$(pid old)"
}

# One command names a parked program, and then the image of its files.
removed_together() {
    user touch /tmp/mine
    start plain 'exec sleep infinity'
    park
    ssictl checkpoint rm "$(pid plain)" "$(ssictl checkpoint ls | awk '$1 ~ /^0-/ { print $1 }')"
    lacks '^ *[0-9]' ssictl checkpoint ls
    rm /tmp/mine
}

# The disk has room for a running program only without the image of one that was resumed and killed.
ended_program() {
    resume_and_kill
    sweep new 20
    leave $((($(stat -fc '%b * %S' "$IMAGES") >> 20) / 40 + 14)) %f
    ssictl drain --park --dry-run | grep 'would be parked'
    ssictl drain --park | grep 'is parked'
    ssictl resume --parked
    is_right new
}

# Such an image also gives way to a filling disk. One that waits does not.
filling_disk() {
    resume_and_kill
    sweep new 8
    park
    has_image old
    leave 1 %a
    soon has_no_image old
    ssictl resume "$(pid new)"
    is_right new
}

# Not even root has a block left.
full_disk() {
    sweep one 8
    park
    leave 1 %a
    for size in 1M 4K; do
        for ((k = 0; ; k++)); do fallocate -l $size $FILLER/$size-$k 2>/dev/null || break; done
    done
    refused 'No space' dd if=/dev/zero of=$FILLER/last bs=4K count=1 conv=fsync
    ssictl resume --parked
    is_right one
}

# A park that leaves no room to services is not safe, but a shutdown does it.
reserve_of_root() {
    sweep one 12
    leave 8 %a
    refused 'only root can write' ssictl drain --park --strict
    ssictl drain --park | grep 'is parked'
    ssictl resume --parked
    is_right one
}

takes_less_than() { (($(du -m "$IMAGES/$(pid one)"-*/pages | cut -f 1) < $1)); }

# What was written ahead and has changed since leaves the disk, and the image still serves.
outdated_pages() {
    sweep one 32 small
    begin_park
    asks one HUP rewritten
    end_park one
    if takes_less_than 56; then false; fi
    ssictl resume --parked
    soon takes_less_than 44
    kill -KILL "$(pid one)"
    soon is_gone one
    soon ssictl restart "$(pid one)"
    is_right one
}

secrets() {
    local python='exec python3 -c "import ctypes, os, time; c = ctypes.CDLL(None); os.urandom(1); CALL; print(1, flush=True); time.sleep(1e6)"'
    start plain "${python/CALL/c.arc4random()}"
    start locked "${python/CALL/assert not c.mlock(ctypes.create_string_buffer(8), 8)}"
    start undumpable "${python/CALL/assert not c.prctl(4, 0, 0, 0, 0)}"
    for name in plain locked undumpable; do soon says $name 1; done
    park
    ssictl resume --parked
    soon goes_within locked 600
    soon goes_within undumpable 600
    soon goes_within plain 86400
    if goes_within plain 86000; then false; fi
}

# Each has a child that ends after the resume: one with status 0, the other by a signal.
resume_good_and_bad() {
    start good "sh -c 'until [ -e $LOGS/go ]; do sleep 1; done'; echo ended; exec sleep infinity"
    start bad 'sleep infinity; exec sleep infinity'
    park
    ssictl resume --parked
    touch "$LOGS"/go
    soon says good ended
    # ssid looks every ten seconds.
    sleep 12
    goes_within good 40
}

only_good_goes() {
    pkill -P "$(pid bad)"
    soon has_no_image good
    sleep 12
    has_image bad
    kill "$(pid good)" "$(pid bad)"
    soon remove_images
}

resume_victim() {
    start victim 'exec sleep infinity'
    park
    ssictl resume --parked
    soon goes_within victim 40
    sync
}

# When the image has served, no image of temporary files is left.
victim_stays() {
    sleep 12
    ssictl restart "$(pid victim)"
    kill "$(pid victim)"
    ssictl checkpoint rm "$(pid victim)"
    lacks '^ *[0-9]' ssictl checkpoint ls
}

park_on_other_disk() {
    mkdir -p $OTHER_DISK "$IMAGES"
    mount --bind $OTHER_DISK "$IMAGES"
    rm -f $RECORD
    start early 'exec sleep infinity'
    park
    sync
}

mount_late() {
    refused "store of images is not at $IMAGES" ssictl status
    # More processes start than the last boot has had, and none gets the PID of the parked one.
    parked=$(pid early)
    until ((${last:-0} >= parked)); do last=$(sh -c 'echo $$'); done
    ((last > parked))
    start meanwhile 'exec sleep infinity'
    ssictl reboot --dry-run | grep 'would end: .*the store of images'
    ssictl drain --park | grep 'stays: the store of images'
    test -z "$(find "$IMAGES" -name head)"
    mount --bind $OTHER_DISK "$IMAGES"
    soon kill -0 "$(pid early)"
    soon none_is_parked
    lacks 'store of images' bash -c 'ssictl status || true'
    end_all
    # The administrator gives that disk up.
    umount "$IMAGES"
    rm -r $OTHER_DISK
    refused "rm $RECORD" ssictl status
    rm $RECORD
    lacks 'store of images' bash -c 'ssictl status || true'
}

add_nofail_disk() {
    printf '%s\n' '[Unit]' DefaultDependencies=no '[Service]' Type=oneshot 'ExecStart=sh -c "sleep $(cat /srv/spin-up)"' \
        >/etc/systemd/system/spin-up.service
    echo '/srv/nofail.ext4 /nofail ext4 loop,nofail,x-systemd.requires=spin-up.service' >>/etc/fstab
    echo 0 >/srv/spin-up
    systemctl daemon-reload
    systemctl start /nofail
    echo 40 >/srv/spin-up
    install -d -o 1000 /nofail/results
    configure 'checkpoints.directory = "/nofail/images"'
    systemctl restart ssid
    start job 'while echo result >>/nofail/results/all; do sleep 0.2; done'
    ssictl reboot --dry-run
}

has_more_results() { (($(wc -l </nofail/results/all) > $1)); }

check_nofail_disk() {
    soon none_is_parked
    kill -0 "$(pid job)"
    soon has_more_results "$(wc -l </nofail/results/all)"
    (($(systemctl show -P ActiveEnterTimestampMonotonic ssid-gate) > $(systemctl show -P ActiveEnterTimestampMonotonic /nofail)))
    lacks 'ordering cycle' journalctl -q _PID=1
    end_all
}

# The disk never answers. That holds up the boot only for some time, and its mount point stays empty.
dead_disk() {
    systemctl stop /nofail
    echo infinity >/srv/spin-up
    systemctl start --no-block /nofail
    timeout 85 ssid --shut-gate
    # A systemd that is too busy to answer does not end the wait.
    unshare -m sh -c 'mount --bind /bin/true /usr/bin/systemctl; timeout 15 ssid --shut-gate; test $? = 124'
    rm $RECORD
    systemctl restart ssid
    refused '/nofail is not mounted' ssictl status
    rmdir /nofail
}

remove_nofail_disk() {
    systemctl stop spin-up.service /nofail
    sed -i /nofail.ext4/d /etc/fstab
    unconfigure
    rm /etc/systemd/system/spin-up.service /srv/{spin-up,nofail.ext4}
    systemctl daemon-reload
    systemctl reset-failed
    systemctl restart ssid
}
