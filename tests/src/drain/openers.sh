# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
# The steps of the tests in openers.rs. Root runs them. The user may not write to $CLOSED.
set -eE
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
cd /
CLOSED=/srv/closed
OWN=/var/tmp/openers
SHARED=/home/user/openers
AS_USER=(setpriv --reuid user --regid user --init-groups)
# Python that becomes su, which waits for a password for ever.
export SU='import os; r, w = os.pipe(); os.dup2(r, 0); os.set_inheritable(w, True); os.execvp("su", ["su"])'
export LISTEN="import socket; s = socket.socket(socket.AF_UNIX); s.bind('$OWN/made/s'); s.listen(); s.set_inheritable(True)"
export JOB='echo started; while sleep 1; do uname -n; done'

user() { "${AS_USER[@]}" "$@"; }
soon() {
    for _ in {1..300}; do "$@" && return; sleep 0.2; done
    echo "never true: $*" >&2
    return 1
}
# start SCRIPT [COMMAND...] - prints the PID of a shell that COMMAND runs. Its output is a pipe that stays behind.
start() { setsid -f "${@:2}" bash -c "echo \$\$; $1" </dev/null 2>/dev/null | { head -n 1; setsid -f cat >/dev/null 2>&1; }; }
asks() { grep -qs '^0 0x0 ' "/proc/$(pgrep -xs "$1" su)/syscall"; }
is_gone() { ! pgrep -s "$1" >/dev/null; }
end() { pkill -KILL -s "$1"; soon is_gone "$1"; }
suspend() { ssictl suspend "$1"; soon is_gone "$1"; }
refused() {
    local said
    said=$("${@:2}" 2>&1) || { grep -q "$1" <<<"$said" && return; }
    echo "not refused with '$1': $said" >&2
    return 1
}
is_longer() { [ "$(wc -l <"$1")" -gt "$2" ]; }
grows() { soon is_longer "$1" "$(wc -l <"$1")"; }
clean() { rm -rf $CLOSED $OWN $OWN.old /var/tmp/unum-*.out; }
prepare() { clean; mkdir -p $CLOSED; install -m 600 /dev/null $CLOSED/log; user mkdir -p $OWN/made; }
nothing_appeared() { diff <(ls -A $CLOSED) <(echo log) >&2; }
plant_link() { user mv $OWN $OWN.old; user ln -s $CLOSED $OWN; }
remove_link() { user rm $OWN; user mv $OWN.old $OWN; }

# su as the first process, and below a shell.
stored_su() {
    for how in exec ''; do
        prepare
        pid=$(start "cd $CLOSED; $how python3 -Sc \"\$LISTEN; \$SU\" 7>>$OWN/log; exit" "${AS_USER[@]}")
        soon asks "$pid"
        suspend "$pid"
        plant_link
        refused "$OWN" ssictl resume "$pid"
        nothing_appeared
        remove_link
        user rm -r $OWN/made
        ssictl resume "$pid"
        nothing_appeared
        soon asks "$pid"
        [ "$(stat -c %U "/var/tmp/unum-$pid.out" $OWN/made $OWN/made/s | uniq)" = user ]
        end "$pid"
    done
    # Opened again, this file would show the addresses of su.
    pid=$(start "exec python3 -Sc \"\$SU\" 7</proc/self/maps" "${AS_USER[@]}")
    soon asks "$pid"
    refused maps ssictl suspend "$pid"
    end "$pid"
}

# Root has opened the output of the user's program, in a directory of the user.
stored_file_of_root() {
    prepare
    pid=$(start "umask 77; exec ${AS_USER[*]} sleep 999 >>$OWN/log")
    soon pgrep -xs "$pid" sleep
    refused 'ask an administrator' user ssictl suspend "$pid"
    suspend "$pid"
    refused 'ask an administrator' user ssictl resume "$pid"
    plant_link
    refused 'that very file' ssictl resume "$pid"
    remove_link
    user mv $OWN/log $OWN/first
    cp -p $OWN/first $OWN/log
    refused 'that very file' ssictl resume "$pid" --accept $OWN/log
    user mv -f $OWN/first $OWN/log
    ssictl resume "$pid"
    [ "/proc/$pid/fd/1" -ef $OWN/log ]
    end "$pid"
}

# The temporary files of the user in a tree of root, and those of root in a tree of the user.
stored_temporary() {
    user tee /tmp/job.sh <<<"exec >/tmp/job.out; $JOB" >/dev/null
    pid=$(start "exec >/dev/null; ${AS_USER[*]} bash /tmp/job.sh; exit")
    soon test -s /tmp/job.out
    suspend "$pid"
    rm /tmp/job.out
    user sed -i s/started/edited/ /tmp/job.sh
    ssictl resume "$pid"
    grows /tmp/job.out
    grep -q started /tmp/job.out
    grep -q started "/proc/$(pgrep -P "$pid")/fd/255"
    [ "$(stat -c %U /tmp/job.out)" = user ]
    end "$pid"
    rm /tmp/job.{sh,out}

    pid=$(start "exec ${AS_USER[*]} sh -c \"\$JOB\" >/tmp/job.out")
    soon test -s /tmp/job.out
    suspend "$pid"
    rm /tmp/job.out
    user ln -s $CLOSED/new /tmp/job.out
    refused 'move it away' ssictl resume "$pid"
    nothing_appeared
    rm /tmp/job.out
    ssictl resume "$pid"
    grows /tmp/job.out
    [ "$(stat -c %U /tmp/job.out)" = root ]
    end "$pid"
    rm /tmp/job.out
}

stored_directory_of_root() {
    pid=$(start "exec sudo sh -c 'mkdir -m 700 /tmp/job; cd /tmp/job; exec sleep 999' >/dev/null" "${AS_USER[@]}")
    soon pgrep -xs "$pid" sleep
    suspend "$pid"
    rmdir /tmp/job
    user mkdir /tmp/job
    refused 'move it away' ssictl resume "$pid"
    rmdir /tmp/job
    ssictl resume "$pid"
    [ "$(stat -c %U:%a /tmp/job)" = root:700 ]
    end "$pid"
    rmdir /tmp/job
}

# Root's own job takes a new log in a directory of the user only on request.
stored_replaced_log() {
    prepare
    chown user $CLOSED
    pid=$(start "exec sleep 999 >>$CLOSED/log")
    soon pgrep -xs "$pid" sleep
    suspend "$pid"
    cp $CLOSED/log $CLOSED/new
    mv $CLOSED/new $CLOSED/log
    refused 'accept FILE' ssictl resume "$pid"
    ssictl resume "$pid" --accept $CLOSED/log
    end "$pid"
}

# The advice for a directory that has moved works.
stored_behind_link() {
    prepare
    pid=$(start "exec sleep 999 >>$OWN/log" "${AS_USER[@]}")
    soon pgrep -xs "$pid" sleep
    suspend "$pid"
    mv $OWN $OWN.old
    ln -s $OWN.old $OWN
    refused 'mount --bind' ssictl resume "$pid"
    rm $OWN
    mkdir $OWN
    mount --bind $OWN.old $OWN
    ssictl resume "$pid"
    end "$pid"
    umount -l $OWN
}

# Root has bound a socket in a directory of the user.
stored_socket_of_root() {
    prepare
    pid=$(start "exec sudo python3 -Sc \"\$LISTEN; print(s.accept()[0].getsockname())\" >$SHARED/name" "${AS_USER[@]}")
    soon test -S $OWN/made/s
    suspend "$pid"
    plant_link
    refused "$OWN" ssictl resume "$pid"
    nothing_appeared
    remove_link
    rm -r $OWN/made
    ssictl resume "$pid"
    python3 -Sc "import socket; socket.socket(socket.AF_UNIX).connect('$OWN/made/s')"
    soon grep -qx $OWN/made/s $SHARED/name
}

# start_job OUTPUT [COMMAND...] - the job can reach neither its directory nor its output.
start_job() {
    start "cd $SHARED/work; umask 77; exec sudo -u nobody sh -c \"\$JOB\" >$1" "${@:2}"
    soon grep -qs started "$1"
}
start_jobs() {
    rm -rf $SHARED
    user mkdir -m 700 $SHARED $SHARED/work
    start_job $SHARED/of-user "${AS_USER[@]}"
    start_job /tmp/of-user "${AS_USER[@]}"
    start_job $SHARED/of-root
}
jobs_write() { for file in $SHARED/of-{user,root} /tmp/of-user; do grows "$file"; done; }

stored_jobs() {
    pids=$(start_jobs)
    for pid in $pids; do suspend "$pid"; done
    # As a boot does.
    rm /tmp/of-user
    for pid in $pids; do ssictl resume "$pid"; done
    jobs_write
    for pid in $pids; do end "$pid"; done
}

start_listening_su() {
    prepare
    pid=$(start "exec python3 -Sc \"\$LISTEN; \$SU\" >/dev/null" "${AS_USER[@]}")
    soon asks "$pid"
    echo "$pid"
}
