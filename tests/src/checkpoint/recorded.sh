# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The work of a user that one release stores and a later one resumes. The recordings contain these programs as they were,
# so the steps that question them must go on working with those.

IMAGES=/var/lib/ssid/images
tmux() { user env LANG=C.UTF-8 HOME=/tmp/desk SHELL=/bin/bash tmux "$@"; }

# Each window answers a line with that line and a secret, which only its memory has.
open_desk() {
    # The machine that resumes them has run other programs before it gets the store.
    echo $(($(</proc/sys/kernel/ns_last_pid) + 20000)) >/proc/sys/kernel/ns_last_pid
    user mkdir -m 700 /tmp/desk /tmp/desk/empty
    cd /tmp/desk || return
    user sh -c 'echo closed >closed; chmod 640 closed; ln closed hard; ln -s closed soft; mkfifo fifo
        truncate -s 8M sparse; echo end >>sparse; echo lasting >/var/tmp/desk; echo shared >/dev/shm/desk'
    tmux new -d -n bash 'bash --norc'
    tmux send -t :bash 'secret=$RANDOM$RANDOM; while read -r word; do echo "$word: $secret"; done' Enter
    tmux new-window -d -n python python3 -Sc 'import fcntl, os, queue, sys, threading
secret, log, deleted, lines = os.urandom(8).hex(), open("log", "a", 1), open("deleted", "w+"), queue.Queue()
os.unlink("deleted")
print(secret, file=deleted, flush=True)
fcntl.flock(log, fcntl.LOCK_EX)
def answer():
    while word := lines.get():
        print(word, file=log)
        print(word + ":", secret, os.pread(deleted.fileno(), 16, 0).decode(), os.getpid(), flush=True)
threading.Thread(target=answer, daemon=True).start()
for line in sys.stdin: lines.put(line.strip())'
}

open_java() {
    user tee Say.java >/dev/null <<<'class Say { public static void main(String[] a) { var secret = Math.random();
        for (var in = new java.util.Scanner(System.in);; System.gc()) System.out.println(in.nextLine() + ": " + secret); } }'
    user javac Say.java
    tmux new-window -d -n java java Say
}

# answers WORD - prints all that must be the same after a reboot. WORD is `before` at first.
answers() {
    for window in $(tmux list-windows -F '#W'); do
        tmux send -t ":$window" "$1" Enter
        # An emulated JVM takes long to start.
        local end=$((SECONDS + 180))
        until tmux capture-pane -p -t ":$window" | grep -Po "$1: \K.*"; do
            ((SECONDS < end)) || has "$(tmux capture-pane -p -t ":$window")" "$1: "
            sleep 2
        done
    done
    cd /tmp/desk || return
    stat -c '%N %A %U %h' . empty closed hard soft fifo
    stat -c '%n %s %Y' closed sparse
    cksum closed sparse /var/tmp/desk /dev/shm/desk
    is "$(head -n 1 log) $(tail -n 1 log)" "before $1"
    refused '' flock -n log true
}

# job NAME - prints the PID of a program that finishes when /run/finish exists.
job() {
    user mkdir "/tmp/$1"
    user env -C "/tmp/$1" setsid -f bash -c 'echo $$; exec </dev/null >>log 2>&1; echo begun
        until [ -e /run/finish ]; do sleep 1; done; echo "finished $0"' "$1" | cat
    soon "grep -q begun /tmp/$1/log"
}

finishes() {
    touch /run/finish
    soon "is \"\$(xargs </tmp/$1/log)\" 'begun finished $1'"
}

# Parks the desk. Then a job is written to a file, and another is protected when the power fails.
fill_store() {
    (answers before) >/home/user/answers
    cd /
    ssictl drain --self --park
    soon '! pgrep -u user'
    pid=$(job exported)
    user ssictl checkpoint "$pid" -o /home/user/exported.image
    kill -- "-$pid"
    user ssictl protect "$(job protected)"
}

pack_store() { tar -cf /home/store.tar --sort=name -C / "${IMAGES#/}" home/user/{answers,exported.image}; }

unpack_store() {
    rm -rf "$IMAGES"
    tar -xf /home/store.tar -C /
    # A real machine keeps its disk over a boot, so parking leaves this file where it is.
    user sh -c 'echo lasting >/var/tmp/desk'
}

# Nobody has to ask for the desk or for the protected job.
all_go_on() {
    soon 'tmux has'
    (answers after) >/run/answers
    diff /home/user/answers /run/answers
    finishes protected
    user ssictl restart /home/user/exported.image
    finishes exported
    tmux kill-server
}

# Prints the names and texts of /ssi, without the numbers in them.
ssi_texts() {
    soon 'grep -q . /ssi/node/n1/load'
    pid=$(sleeper user)
    ssictl kv put some/value text >/dev/null
    cd /ssi || return
    { stat -c '%n: %F' node proc lock kv port events error && grep -H . node/n1/* "proc/$pid"/* kv/some/value; } |
        sed -E 's/[0-9]+/0/g; s/regular.*/file/'
    kill "$pid"
}

# What only a machine with systemd has: an ssh login with its connection, and units. Each of its programs counts in a file.
WORK=/tmp/work
COUNTS=(client login transient kept memory)

prepare_server() {
    sed -i '1i checkpoints.keep_services = ["recorded"]' /etc/ssid/ssid.toml
    useradd --uid 1800 --password '*' visitor
}

# leave UID SCRIPT - starts a program as a login would leave it behind.
leave() {
    systemd-run -q --scope --slice "user-$1.slice" setpriv --reuid "$1" --regid "$1" --clear-groups \
        env -C $WORK setsid -f sh -c "$2" </dev/null &>/dev/null
}

open_server() {
    prepare_server
    systemctl restart ssid
    user mkdir $WORK
    user tee $WORK/count >/dev/null <<<'while sleep 2; do echo $((n += 1)); done'
    # Its memory is large enough to be written ahead and read lazily, and changes in between. It checks all of it every 8 lines.
    user tee $WORK/memory.awk >/dev/null <<<'function page(n) { return sprintf("%4000d", n) }
        BEGIN { for (n = 0; n < 9000; n++) pages[n] = page(n) }
        { pages[NR] = page(-NR); for (n = NR % 8; n < 9000; n += 8) if (pages[n] != page(n && n <= NR ? -n : n)) exit; print }'
    printf '%s\n' '[Unit]' After=ssid.service '[Install]' WantedBy=multi-user.target '[Service]' User=user \
        "ExecStart=sh -c 'exec sh $WORK/count >>$WORK/kept'" >/etc/systemd/system/recorded.service
    systemctl enable --now recorded
    systemd-run --unit transient --uid user -p MemoryMax=80M sh -c "exec sh $WORK/count >>$WORK/transient"
    leave 1000 'sh count | mawk -W interactive -f memory.awk >>memory'
    # The client is another user's, so each end of the connection has its own image. The terminal echoes the numbers back to it.
    install -m 600 -o visitor /etc/ssh/keys/user /run/key
    user ln -s /tmp/client $WORK/client
    leave 1800 "sh count | ssh -tt -i /run/key -o HostKeyAlias=n1 user@127.0.0.1 'exec cat >>$WORK/login' >>/tmp/client"
    soon 'pgrep -xu user cat' || soon 'pgrep -xu user cat'
    all_count
    places >/home/user/answers
}

places() {
    local pid
    for pid in $(pgrep -u user -f "^sh $WORK/count") $(pgrep -xu user cat); do
        echo "$pid $(</proc/"$pid"/cgroup) $(<"/sys/fs/cgroup$(cut -d : -f 3 "/proc/$pid/cgroup")/memory.max")"
    done
    loginctl show-session "$(<"/proc/$(pgrep -xu user cat)/sessionid")" -P Name -P RemoteHost
}

# count_on NAME LINES
count_on() { soon "((\$(grep -c '^[0-9]' $WORK/$1) > $2))"; }

# No number is missing or repeated.
all_count() {
    local name lines
    for name in "${COUNTS[@]}"; do
        count_on "$name" 0
        lines=$(grep -c '^[0-9]' "$WORK/$name")
        count_on "$name" $((lines + 2))
        awk '/^[0-9]/ && $0 + 0 != ++n { exit 1 }' "$WORK/$name"
    done
}

# Writes a job to a file, and parks as `ssictl reboot` does.
pack_server() {
    pid=$(job exported)
    user ssictl checkpoint "$pid" -o /home/user/exported.image
    kill -- "-$pid"
    ssictl drain --self --until-boot --park >&2
    journalctl -u ssid | grep -E 'has written [1-9][0-9] MiB ahead'
    systemctl stop ssid
    tar -cf /home/store.tar --sort=name -C / var/lib/ssid home/user/{answers,exported.image} \
        etc/systemd/system/{recorded.service{,.d},multi-user.target.wants/recorded.service}
    clean_server
}

unpack_server() {
    systemctl stop ssid
    prepare_server
    rm -rf /var/lib/ssid/*
    tar -xf /home/store.tar -C /
    # Connections wait for only an hour.
    sed -i -E "s/(\"parked_ms\":)[0-9]+/\1${EPOCHSECONDS}000/" "$IMAGES"/*/connections
    sync
}

server_goes_on() {
    all_count
    places | diff /home/user/answers - >&2
    systemctl is-active recorded transient
    test ! -e /etc/systemd/system/recorded.service.d/zz-ssid-parked.conf
    count_on memory $(($(wc -l <$WORK/memory) + 8))
    user ssictl restart /home/user/exported.image
    finishes exported
}

clean_server() {
    systemctl disable --now recorded
    systemctl stop transient ssid || true
    soon '! pkill -KILL -u user,visitor'
    userdel visitor
    sed -i '/"recorded"/d' /etc/ssid/ssid.toml
    rm -rf /var/lib/ssid/* /etc/systemd/system/recorded.service{,.d} /home/user/{answers,exported.image} /tmp/{exported,client} $WORK
    systemctl daemon-reload
    systemctl start ssid
}
