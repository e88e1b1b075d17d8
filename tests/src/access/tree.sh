# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The cluster as files.

tree() {
    is "$(ls /ssi/node)" $'n1\nn2\nn3'
    has "$(user cat /ssi/node/2/status)" 'state up'
    refused 'No such file' cat /ssi/node/n9/load /ssi/proc/4000000/node
    unwritten 'Permission denied' within user 'say /ssi/node/n3/ctl cordon'
    has "$(user cat /ssi/error)" 'only root'
    has "$(ssictl events)" 'action=Cordon outcome="only root'
    say /ssi/node/n3/ctl cordon
    has "$(</ssi/node/n3/status)" 'cordoned yes'
    say /ssi/node/n3/ctl uncordon
    unwritten 'Invalid argument' say /ssi/node/n3/ctl explode
    pid=$(sleeper user)
    is "$(user cat "/ssi/proc/$pid/why" | head -n 1)" movable
    for order in stop 'move n2'; do unwritten 'Permission denied' within anna "say /ssi/proc/$pid/ctl '$order'"; done
    within user "say /ssi/proc/$pid/node n2; say /ssi/proc/$pid/ctl stop"
    is "$(<"/ssi/proc/$pid/node")" n2
    soon 'is "$(state $pid)" T'
    has "$(user /usr/sbin/diodls -s /run/ssid/9p -a / -l proc)" "$pid"
    is "$(user /usr/sbin/diodcat -s /run/ssid/9p -a / "proc/$pid/node")" n2
    refused 'Permission denied' user /usr/sbin/diodcat -s /run/ssid/9p -a / events
    say "/ssi/proc/$pid/ctl" kill
    soon '! test -e /ssi/proc/$pid'
}

# No process runs between the write and the look at the machine.
itself() {
    for shell in bash dash; do
        is "$(user $shell -ec 'exec 9</ssi/lock/u1000/kept
            for n in n2 n3 n3 n1; do echo $n >/ssi/proc/$$/node; read -r at </proc/sys/kernel/hostname; printf $at; done
            read -r token <&9; ssictl lock --wait 0 u1000/kept -- true 2>/dev/null || echo " $?"')" 'n2n3n3n1 5'
    done
    unwritten 'Device or resource busy' within user 'exec 8</dev/fuse; say /ssi/proc/$$/node n2'
    has "$(user cat /ssi/error)" file-kind
}

# The same for a writer that waits for its CPU, so that /proc does not show its call at once. That happens in about every other round.
outrun() {
    local loops writer
    for _ in {1..8}; do
        coproc { user taskset -c 0 nice -n 19 bash -ec 'exec 8>/ssi/proc/$$/node; echo; read -r; echo; echo n2 >&8
            read -r at </proc/sys/kernel/hostname; [ $at = n2 ]'; }
        writer=$! loops=()
        read -ru "${COPROC[0]}"
        for _ in {1..10}; do
            taskset -c 0 sh -c 'while :; do :; done' &
            loops+=($!)
        done
        sleep 1
        echo >&"${COPROC[1]}"
        read -ru "${COPROC[0]}" && sleep 1
        kill "${loops[@]}"
        wait "$writer" || { user cat /ssi/error >&2 && false; }
    done
}

values() {
    cd /ssi/kv || return
    before=$(ssictl kv put tree 0)
    mkdir trees
    say trees/a one
    say trees/a two
    echo three >>trees/a
    is "$(on n2 cat /ssi/kv/trees%2Fa)" $'two\nthree'
    is "$(ssictl kv put tree 1)" $((before + 4))
    for act in 'say trees/a x' 'say trees/new x' 'rm -f trees/a'; do unwritten 'Permission denied' within user "$act"; done
    has "$(ssictl events)" 'subject=trees/a uid=1000'
    head -c 65536 /dev/urandom >/var/tmp/access/large
    cp /var/tmp/access/large trees/
    unwritten 'File too large' dd if=/dev/zero of=trees/large bs=65537 count=1
    user cmp trees/large /var/tmp/access/large
    { ssictl kv put trees/a newer; } 4>/ssi/kv/trees/a
    : >trees/large
    soon 'test ! -s trees/large'
    is "$(<trees/a)" newer
    rm -r trees tree
    lacks trees ssictl kv ls tree -o json
}

locks() {
    refused 'Permission denied' user cat /ssi/lock/nightly
    exec 9>/ssi/lock/nightly
    refused 'temporarily unavailable' on n2 dd if=/ssi/lock/nightly iflag=nonblock
    has "$(ssictl lock ls)" nightly
    cat /ssi/lock/nightly >/var/tmp/access/token 9>&- &
    soon 'ssictl lock ls | grep -q wait'
    cat /ssi/lock/other >/dev/null
    # It waits on at its new place.
    ssictl migrate $! --to n2
    test ! -s /var/tmp/access/token
    sleep 5252 &>/dev/null &
    refused /ssi/lock/nightly ssictl suspend $!
    kill $!
    exec 9>&-
    wait
    (($(</ssi/lock/nightly) > $(</var/tmp/access/token)))
}

ports() {
    setpriv --reuid 1000 --regid 1000 --clear-groups ssictl port serve \~/upper -- tr a-z A-Z &>/dev/null &
    soon 'user ssictl port call \~/upper x'
    is "$(user ls /ssi/port/\~user/.. /ssi/port/\~ | grep -c -e upper -e \~1000)" 2
    within user 'exec 3<>/ssi/port/~/upper; for word in one two; do echo $word >&3; is "$(cat <&3)" ${word^^}; done; say /ssi/port/~/upper x'
    refused 'cat: -: Message too long' within user 'exec 3<>/ssi/port/~/upper; head -c 70000 /dev/zero >&3 || echo tail >&3 || cat <&3'
    unwritten 'No such device' within anna 'say /ssi/port/~user/upper x'
    token=$(user ssictl cap create port:\~/upper --rights call)
    is "$(SSI_CAP=$token anna ssictl port call \~user/upper abc)" ABC
    SSI_CAP=$token refused 'does not give' anna ssictl port call \~user/other abc
    SSI_CAP=$token ssictl cap revoke
    kill $!
}

# Python has a handler for SIGINT, which the kernel's client ignores.
blocked() {
    exec 9</ssi/lock/busy
    for file in events lock/busy; do
        refused KeyboardInterrupt timeout -s KILL 60 python3 -c "import os, signal; signal.alarm(13); _ = os.popen('sleep 3; kill -INT \$PPID'); open('/ssi/$file').read()"
        timeout -k 10 -s INT 2 cat /ssi/$file >/dev/null || is $? 124
    done
    soon 'lacks wait ssictl lock ls'
    exec 9<&-
    cat /ssi/events >/var/tmp/access/events &
    sleep 2
    kill -STOP $!
    soon 'is "$(state $!)" T'
    kill -CONT $!
    for node in n2 n1; do
        # No event may end the wait.
        sleep 5
        ssictl migrate $! --to $node
        refused 'only root' user ssictl kv put "seen-$$-$node" 1
        soon 'grep -q seen-$$-$node /var/tmp/access/events'
    done
    kill $!
    wait $! || is $? 143
    refused KeyboardInterrupt timeout -s KILL 90 python3 -c '
import os, signal
events = open("/ssi/events")
os.write(os.open(f"/ssi/proc/{os.getpid()}/node", os.O_WRONLY), b"n2\n")
signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.alarm(6)
events.read()'
}

crowd() {
    prlimit --nofile=20000 setpriv --reuid 1000 --regid 1000 --clear-groups python3 -c '
import os, time
try:
    files = [os.open("/ssi/node/n1/load", os.O_RDONLY) for _ in range(10000)]
except OSError as e:
    print(e.strerror, open("/ssi/error").read(), flush=True)
    time.sleep(60)' >/var/tmp/access/said &
    soon 'has "$(</var/tmp/access/said)" "Too many open files a user has at most 1024"'
    head -c 99999 /dev/urandom | user socat - UNIX:/run/ssid/9p &>/dev/null || true
    anna cat /ssi/node/n1/load
    kill $!
    wait $! || true
    user cat /ssi/node/n1/load
}

start_reader() {
    setsid -f cat /ssi/events </dev/null &>/var/tmp/access/late
    soon 'refused "only root" user ssictl kv put early-reader 1 && grep -q early-reader /var/tmp/access/late'
}

continue_reader() {
    sleep 62
    pkill -CONT -fx 'cat /ssi/events'
    refused 'only root' user ssictl kv put late-reader 1
    soon 'grep -q late-reader /var/tmp/access/late'
    pkill -fx 'cat /ssi/events'
}

before_restart() {
    cp /etc/ssid/ssid.toml /var/tmp/access/
    printf '[files]\nlisten = "0.0.0.0:564"\n' >>/etc/ssid/ssid.toml
    setsid -f bash -c 'exec 9</ssi/lock/lasting; grep -qm 1 "restarted-$$" /ssi/events; cat <&9 >/var/tmp/access/token' </dev/null &>/dev/null
    soon 'pgrep -f "^grep.*restarted"'
}

after_restart() {
    mv /var/tmp/access/ssid.toml /etc/ssid/
    # The daemon has ended the sessions that nobody continues.
    sleep 12
    refused held ssictl lock --wait 0 lasting -- true
    refused 'only root' user ssictl kv put "$(pgrep -af '^grep.*restarted' | cut -d ' ' -f 5)" 1
    soon 'test -s /var/tmp/access/token'
    kill -KILL "$(</run/ssid/9p.pid)"
    soon 'cat /ssi/node/n1/load'
    is "$(grep -c ' /ssi ' /proc/mounts)" 1
}

# Attaches to n1, as a machine outside of the cluster would.
remote() {
    cd /var/tmp/access || return
    socat UNIX-LISTEN:socket,fork,mode=600 OPENSSL:10.77.0.1:564,cafile=/var/lib/ssid/ca.pem &>/dev/null &
    soon 'test -S socket'
    refused 'Permission denied' diodls -s "$PWD/socket" -a /
    refused 'Permission denied' diodls -s "$PWD/socket" -a garbage
    ssictl kv put far 1
    one=$(ssictl cap create kv:far --rights read)
    is "$(diodcat -s "$PWD/socket" -a "$one" kv/far)" 1
    for file in node/n1/load events lock/u65534/x "proc/$$/node"; do refused 'Permission denied' diodcat -s "$PWD/socket" -a "$one" "$file"; done
    kill $!
    SSI_CAP=$one ssictl cap revoke
    ssictl cap create '*' --rights read,write >token
    cp /var/lib/ssid/ca.pem .
    mkdir -p /mnt/ssi
    eval "$1" &>log || { cat log >&2 && false; }
    say /mnt/ssi/kv/far 2
    is "$(ssictl kv get far)" 2
    timeout 20 grep -qm 1 UseCapability /mnt/ssi/events
    unwritten 'Permission denied' say /mnt/ssi/node/n1/ctl cordon
    exec 9</mnt/ssi/kv/far
    ssictl cap revoke token
    refused 'Permission denied' cat <&9
    exec 9<&-
    umount /mnt/ssi
    rm -d /ssi/kv/far /mnt/ssi
}

# Runs the script of the manual while this node is busy.
idlest() {
    for _ in 1 2 3 4; do timeout 60 nice sh -c 'while :; do :; done' & done
    soon 'grep -q "^[1-9]" /ssi/node/n1/load'
    within user "$1"'
        [ $idlest != n1 ]; is "$(</proc/sys/kernel/hostname)" $idlest
        refused held ssictl lock --wait 0 u1000/build -- true' || { user cat /ssi/error >&2 && false; }
    jobs -p | xargs kill
    user timeout 20 cat /ssi/lock/u1000/build
}

# The server dies while one lock has its opener, and another one only a child of its opener.
killed() {
    (exec 9>/ssi/lock/inherited && { sleep 5252 &>/dev/null & })
    sleep 5252 9>/ssi/lock/opened &>/dev/null &
    soon 'test -e /proc/$!/fd/9'
    sleep 1
    kill -KILL "$(</run/ssid/9p.pid)"
    refused '' ssictl lock --wait 15 inherited -- true
    ssictl lock --wait 60 inherited -- true
    refused '' ssictl lock --wait 10 opened -- true
    kill $!
    ssictl lock --wait 10 opened -- true
}

watchdog() {
    server=$(</run/ssid/9p.pid)
    exec 9<>/ssi/lock/watched
    kill -STOP "$server"
    soon '! grep "^State:.T" /proc/$server/status' || { kill -CONT "$server" && false; }
    cat <&9
    exec 9<&-
    mkdir /sys/fs/cgroup/hung
    echo "$server" >/sys/fs/cgroup/hung/cgroup.procs
    echo 1 >/sys/fs/cgroup/hung/cgroup.freeze
    soon 'grep "populated 0" /sys/fs/cgroup/hung/cgroup.events'
    rmdir /sys/fs/cgroup/hung
    soon 'cat /ssi/node/n1/load'
}
