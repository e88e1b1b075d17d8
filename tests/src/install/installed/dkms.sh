# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# The steps of dkms.rs. Each window of the user's tmux draws a number at its start, and answers each line with it.

as_user() { su - user -c "$1"; }

start_work() {
    # As on a server that has run for months, their PIDs are above those of a boot.
    echo 200000 >/proc/sys/kernel/ns_last_pid
    as_user 'mkdir -p .ssh && ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519 && cp .ssh/id_ed25519.pub .ssh/authorized_keys'
    cat >/home/user/Say.java <<'END'
class Say { public static void main(String[] a) { var secret = Math.random();
    for (var in = new java.util.Scanner(System.in);;) System.out.println(in.nextLine() + ": " + secret); } }
END
    printf '%s\n' 'import random' 'secret = random.random()' 'while True: print(f"{input()}: {secret}")' >/home/user/say.py
    printf '%s\n' 'secret <- runif(1); f <- file("stdin", "r"); repeat cat(paste0(readLines(f, 1), ": ", secret, "\n"))' >/home/user/say.R
    as_user 'tmux new -d -n python python3 say.py \; new-window -n R Rscript say.R \; new-window -n java java Say.java'
}

# On the other machine.
log_in() {
    echo 'secret=0.$RANDOM; while read -r line; do echo "$line: $secret"; done' >/home/user/say.sh
    as_user 'tmux new -d -n login ssh -t -o StrictHostKeyChecking=no 10.77.0.1 bash say.sh'
}

# answers WORD WINDOW... - prints their numbers.
answers() {
    local window
    for window in "${@:2}"; do
        as_user "tmux send-keys -t :$window $1 Enter
            for _ in \$(seq 200); do tmux capture-pane -p -t :$window | grep -oP '^$1: \\K.+' && exit; sleep 1; done
            tmux capture-pane -p -t :$window >&2; exit 1"
    done
}

# offer ARCHIVE
offer() { echo "deb [trusted=yes] file:/srv/$1 ./" >>/etc/apt/sources.list; }

release_in() { sed -n 's/^Package: linux-image-\([0-9]\)/\1/p' "/srv/$1/Packages"; }
