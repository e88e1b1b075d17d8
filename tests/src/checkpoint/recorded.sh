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
