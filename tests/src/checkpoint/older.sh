# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# The steps of older.rs. They use those of reboot.sh.

# The PID of each program, of its child and of its thread: below all ranges, among the aliases of n1, and in the ranges of n1, of n2,
# and of nodes that never join. A boot without systemd may take the lowest.
LOW=20000
OLDER=("$LOW 50010 60000" '50000 3000000 300100' '131500 170000 2000000' '300000 60100 131600')

start_older() {
    echo 4194304 >/proc/sys/kernel/pid_max
    leftover user 77
    for ids in "${OLDER[@]}"; do
        install -m 644 -o user /dev/null "$LOGS/${ids%% *}.log"
        # shellcheck disable=SC2086 # Three arguments.
        (cd / && python3 "$LOGS/older.py" $ids) </dev/null &>>"$LOGS/${ids%% *}.log"
        talks "${ids%% *}"
    done
    # These two have PIDs of n1, and one of them does not see the objects of its user.
    echo 180000 >/proc/sys/kernel/ns_last_pid
    start plain 'exec sleep 5006'
    start sandbox 'exec unshare -Uc --ipc sleep 5007'
}

# All go on, with the IDs that they began with.
older_run() {
    for ids in "${OLDER[@]}"; do
        read -r pid child _ <<<"$ids"
        talks "$pid"
        test "$(ps -o ppid= "$child")" -eq "$pid"
        test -e "$LOGS/$pid.ids" || echo "/proc/$pid/task/"* >"$LOGS/$pid.ids"
        echo "/proc/$pid/task/"* | diff - "$LOGS/$pid.ids"
    done
}

older_go_on() {
    soon none_is_parked
    older_run
    kill -0 "$(pid sandbox)"
}

# A program that is stored leaves the System V objects to the others, who may know them too.
one_pauses() {
    for _ in 1 2; do
        ssictl suspend 50000
        talks $LOW 131500 300000
        ssictl resume 50000
    done
    older_run
}

# leftover AS ID - makes semaphores that nobody uses.
leftover() { echo "$2" >/proc/sys/kernel/sem_next_id && $1 ipcmk -S 1; }

# The place of a leftover is taken while a program that has a copy of it is stored.
place_is_taken() {
    ssictl suspend 50000
    ipcrm -s 77
    leftover user 77
    refused 'semaphores with the key or the ID of 77' ssictl resume 50000
    ipcrm -s 77
    leftover env 77
    ssictl resume 50000
    older_run
}

# A daemon that has lost its parent may have inherited the ID of a leftover. It has a copy in each of its images.
orphan_keeps_leftover() {
    local orphan
    orphan=$(cd / && user python3 -c 'import os, time
if child := os.fork():
    print(child)
else:
    os.setsid()
    os.closerange(0, 3)
    time.sleep(5008)')
    ssictl suspend "$orphan"
    ssictl resume "$orphan"
    ssictl suspend "$orphan"
    ipcrm -s 77
    ssictl resume "$orphan"
    ipcs -s -i 77 | grep 'semid=77'
    kill "$orphan"
}

# raise_at SECOND - raises the leftover while the clock shows this second.
raise_at() {
    python3 -c 'import ctypes, sys, time
ahead = time.time() - time.monotonic()
time.clock_settime(time.CLOCK_REALTIME, int(sys.argv[1]) + 0.1)
assert ctypes.CDLL(None).semop(77, (ctypes.c_short * 3)(0, 1, 0), 1) == 0
time.clock_settime(time.CLOCK_REALTIME, time.monotonic() + ahead)' "$1"
}

# The copy in an earlier image does not pass for the semaphores that were raised after it: a second later, or in the same one.
copy_is_outdated() {
    local second=$EPOCHSECONDS
    raise_at $((second - 1))
    for value in 2 3; do
        ssictl suspend 50000
        raise_at "$second"
        ssictl suspend 131500
        ipcrm -s 77
        ssictl resume 50000
        refused 'semaphores with the key or the ID of 77' ssictl resume 131500
        ipcrm -s 77
        ssictl resume 131500
        ipcs -s -i 77 | grep -E "^0 +$value "
    done
}

end_older() {
    end_all
    ipcrm --all=sem --all=msg
}

# Only the lowest PID is at risk.
names_lowest() {
    local said
    said=$(ssictl drain --park --dry-run "$@" 2>&1 | tee /dev/stderr)
    test "$(grep -c 'may not resume' <<<"$said")" = 1
    grep "$LOW python3 may not resume" <<<"$said"
}

older_stay() {
    for ids in "${OLDER[@]}"; do refused too-old ssictl migrate "${ids%% *}" --to n2 -o json; done
    refused 'may know from before' ssictl migrate "$(pid plain)" --to n2
}

visits_n2() {
    ssictl migrate "$(pid guest)" --to n2
    ssictl migrate "$(pid guest)" --to n1
    kill "$(pid guest)"
}

# Whether the processes and threads of n1 can be listed here.
sees_new() { unshare -m sh -c 'mount -t ssi_proc unum /proc && ps -eLo args' | grep -x 'sleep 5005'; }
