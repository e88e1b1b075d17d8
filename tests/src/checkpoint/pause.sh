# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016,SC2154,SC2317
#
# The steps of pause.rs. They follow those of reboot.sh.

CGROUPS=/sys/fs/cgroup
IMAGES=/var/lib/ssid/images

# sweep NAME ARGUMENT... - starts sweep.c.
sweep() {
    start "$1" "ulimit -s 262144; exec /tests/static/sweep ${*:2}"
    soon says "$1" READY
}

has_said() {
    grep -q "^$2" "$LOGS/$1.log" && return
    kill -0 "$(pid "$1")" || { cat "$LOGS/$1.log" >&2 && exit 1; }
    return 1
}

# asks NAME SIGNAL ANSWER
asks() {
    local before
    before=$(grep -c "^$3" "$LOGS/$1.log" || true)
    kill "-$2" "$(pid "$1")"
    has_answered() { has_said "$1" "$2" && (($(grep -c "^$2" "$LOGS/$1.log") > before)); }
    soon has_answered "$1" "$3"
}

is_right() { asks "$1" USR1 checked; }
mib_of() { awk '/^RssAnon/ { print int($2 / 1024) }' "/proc/$(pid "$1")/status"; }
has_mib() { (($(mib_of "$1") >= $2)); }
moved_mib() { awk '/^(read|write)_bytes/ { sum += $2 } END { print int(sum / 1048576) }' "/proc/$(pgrep -xo ssid)/io"; }

# limit_disk BYTES - that this run of ssid reads in a second. Further limits may follow, as in io.max.
limit_disk() {
    echo +io >$CGROUPS/cgroup.subtree_control
    mkdir -p $CGROUPS/slow
    echo "$(mountpoint -d /var/lib/ssid) rbps=$1" >$CGROUPS/slow/io.max
    pgrep -xo ssid >$CGROUPS/slow/cgroup.procs
}

# Begins a park, and returns between the writing ahead and the pause, where hooks run.
begin_park() {
    install -D -m 755 /dev/stdin /etc/ssid/hooks.d/wait <<END
#!/bin/sh
[ "\$1" = freeze ] && touch $LOGS/ahead || exit 0
until [ -e $LOGS/pause ]; do sleep 0.1; done
END
    rm -f "$LOGS"/{ahead,pause}
    park &
    parking=$!
    soon test -e "$LOGS"/ahead
}

# Lets it go on. Sets what the pause has moved to and from the disk, and what ssid says of the memory of the program NAME.
end_park() {
    moved=$(moved_mib)
    touch "$LOGS"/pause
    wait "$parking"
    moved=$(($(moved_mib) - moved))
    rm -r /etc/ssid/hooks.d
    read -r skipped hashed written < <(grep "the pause of $(pid "$1") " /var/log/ssid.log | tail -n 1 | grep -o '[0-9]* MiB' | tr -dc '0-9\n' | xargs)
    echo "moved $moved, skipped $skipped, hashed $hashed, written $written" >&2
}

only_changes() {
    for words in '' small 'small churn' filtered; do
        # shellcheck disable=SC2086
        sweep one 96 $words
        begin_park
        sleep 1
        end_park one
        ((moved < 24 && written < 8))
        if [ "$words" = filtered ]; then ((hashed > 88)); else ((skipped > 88)); fi
        ssictl resume --parked
        is_right one
        kill -KILL "$(pid one)"
        soon remove_images
    done
    test -z "$(find $IMAGES -name pages)"
}

# Pages that relatives share are written once, and are shared afterwards.
shared_once() {
    sweep family 64 workers
    park
    (($(du -m $IMAGES/"$(pid family)"-*/pages | cut -f 1) < 80))
    ssictl resume --parked
    soon has_mib family 64
    (($(pgrep -x sweep | xargs -I{} cat /proc/{}/smaps_rollup | awk '/^Pss_Anon/ { sum += $2 } END { print sum }') < 100000))
    is_right family
}

# limited BYTES COMMAND...
limited() {
    echo +memory >$CGROUPS/cgroup.subtree_control
    mkdir -p $CGROUPS/tight
    echo "$1" >$CGROUPS/tight/memory.max
    (echo $BASHPID >$CGROUPS/tight/cgroup.procs && "${@:2}")
}

is_being_written() { test -n "$(find $IMAGES -name pages -size +2M)"; }

# A job that is read without a fork ends, and the next one needs its memory.
ended_meanwhile() {
    limited 130M sweep one 90 small
    limit_disk "max wbps=$((3 << 20))"
    ssictl drain --park &
    soon is_being_written
    kill -KILL "$(pid one)"
    sleep 1
    (($(<$CGROUPS/tight/memory.current) < 20 << 20))
    limit_disk 'max wbps=max'
    wait $!
}

# The disk has room for two programs, but not beside the outdated pages of the first. The second starts while those are written.
room_for_latecomer() {
    fallocate -l $(($(stat -fc '%a * %S' $IMAGES/..) - (210 << 20))) /var/lib/ssid/filler
    trap 'rm /var/lib/ssid/filler' EXIT
    sweep one 64 small
    limit_disk "max wbps=$((4 << 20))"
    park &
    soon is_being_written
    asks one HUP rewritten
    sweep two 80 small
    limit_disk 'max wbps=max'
    wait $!
    grep -q 'makes room for the park' /var/log/ssid.log
    ssictl resume --parked
    is_right one
    is_right two
}

# The memory that a program has yet to read is not given to the next one.
room_for_one() {
    sweep one 100 small
    sweep two 100 small
    park
    mkdir /run/hog
    mount -t tmpfs -o size=1G hog /run/hog
    fallocate -l $(($(awk '/MemAvailable/ { print $2 }' /proc/meminfo) - (150 << 10)))K /run/hog/file
    limit_disk $((2 << 20))
    ssictl resume "$(pid one)"
    refused 'no room' ssictl resume "$(pid two)"
}

room_for_two() {
    refused 'no room' ssictl resume "$(pid two)"
    umount /run/hog
    limit_disk max
    ssictl resume "$(pid two)"
    is_right one
    is_right two
}

# full_memory MIB running|stopped [LIMIT [WORD]] - a program rewrites its memory while its fork is kept, and the machine or its cgroup has
# no room for both. A stopped ssid cannot notice that.
full_memory() {
    local kills
    kills=$(grep oom_kill /proc/vmstat)
    limited "${3:-max}" sweep big "$1" "${4:-small}"
    begin_park
    grep -q out_of_memory /sys/kernel/tracing/enabled_functions
    if [ "$2" = stopped ]; then pkill -STOP -xo ssid; fi
    asks big HUP rewritten
    pkill -CONT -xo ssid
    end_park big
    test "$(grep oom_kill /proc/vmstat)" = "$kills"
    ((skipped == 0 && hashed > 0))
    ssictl resume --parked
    is_right big
}

# Parks a program that idles since a moment after its memory was written ahead, and resumes it from a slow disk.
resume_slowly() {
    sweep one 96 "$@"
    begin_park
    sleep 1
    asks one USR2 idle
    end_park one
    sync
    echo 3 >/proc/sys/vm/drop_caches
    limit_disk $((2 << 20))
    "${damage:-true}"
    ssictl resume --parked
    (($(mib_of one) < 48))
}

recent_first() {
    resume_slowly small
    soon has_mib one 6
    asks one USR2 slept
    # It has 246 such pages.
    (($(last one | cut -d ' ' -f 2) < 25 && $(mib_of one) < 64))
    limit_disk max
    # This waits for the last page.
    ssictl checkpoint rm "$(pid one)"
    has_mib one 96
    is_right one
}

# The program runs on faults, and is parked again before it has all pages.
parked_again() {
    resume_slowly churn
    asks one USR2 slept
    sleep 3
    (($(mib_of one) < 90))
    park &
    sleep 2
    limit_disk max
    wait $!
    ssictl resume --parked
    is_right one
}

spoil() { printf 'wrong' | dd of="$(echo $IMAGES/"$(pid one)"-*/pages)" bs=1 seek=$((80 << 20 | 100)) conv=notrunc,fsync status=none; }

damaged_page() {
    sweep other 32
    damage=spoil resume_slowly
    kill -USR1 "$(pid one)"
    limit_disk max
    is_gone() { ! grep -qs '^RssAnon' "/proc/$(pid one)/status"; }
    soon is_gone
    says one idle
    is_right other
    soon grep -q "$(pid one) sweep: a process was killed.*wrong checksum" /var/log/ssid.log
    ssictl checkpoint ls | grep "^$(pid one)-"
}
