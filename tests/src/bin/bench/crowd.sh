# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# Starts 50 different programs of one user, which wait for input or for time to pass. Prints the MiB of their private memory.

cd /var/tmp || exit
readers=(bash dash 'busybox sh' python3 perl ruby node bc 'awk 1' 'sed p' sort cat tac 'tail -n 5' 'head -n 5' 'grep x' wc tee 'tr a b' 'cut -c 1' uniq dd
    sha256sum md5sum base64 od nl paste fold xargs gzip xz 'tar x' 'diff - /dev/null' 'socat -u - /dev/null' 'make -f -' 'R --no-save' octave-cli ipython3)
for program in "${readers[@]}"; do setsid -f sh -c "sleep 1000000 | $program" </dev/null &>/dev/null; done
echo 'class Nap { public static void main(String[] a) throws Exception { Thread.sleep(1000000000L); } }' >Nap.java
for program in 'java Nap.java' 'redis-server --port 7379 --save ""' 'emacs -Q --fg-daemon' 'ssh-agent -D -a /tmp/agent' 'nats-server -p 7422' 'vmstat 60' \
    'top -b -d 600' 'watch -n 600 date' 'flock /tmp/lock sleep 1000000' 'timeout 1000000 tail -f /dev/null'; do
    TERM=vt100 setsid -f sh -c "exec $program" </dev/null &>/dev/null
done
tmux new -d vim
quiet=0
while ((quiet < 5)); do
    sleep 1
    if pgrep -u "$UID" -r R,D >/dev/null; then quiet=0; else quiet=$((quiet + 1)); fi
done
for pid in $(pgrep -u "$UID"); do cat "/proc/$pid/status" 2>/dev/null; done | awk '/^RssAnon/ { sum += $2 } END { print sum / 1024 }'
