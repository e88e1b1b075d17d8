# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of owners.rs. Each program is a sleep with a number of its own.

set -E
NOTES=/var/tmp/owners
install -d -m 1777 $NOTES
UNITS=(game script supervisor wiki desktop)
# Those that a park keeps, those that the boot starts anew, and those that end.
KEPT=(7101 7107 7108 7113 7114 7119 7122)
ANEW=(7102 7103 7104 7105 7106 7115 7118)
ENDED=(7111 7112 7120 7121)
# Those that cron starts at the boot.
OF_CRON=(7109 7116 7117)

soon() {
    for _ in {1..240}; do "$@" && return; sleep 1; done
    echo "never: $*" >&2
    return 1
}

# expect COMMAND... - notes a failure for `report`, because each reboot takes minutes.
expect() { "$@" || echo "wrong: $*" >>$NOTES/wrong; }
report() {
    if [ -e $NOTES/wrong ]; then tail -n 99 $NOTES/{said*,wrong} >&2; return 1; fi
    rm -r $NOTES
}

olga() { runuser -u olga -- env XDG_RUNTIME_DIR=/run/user/2101 "$@"; }
pids() { pgrep -fx "(/usr/bin/)?sleep $1"; }
runs_once() { [ "$(pids "$1" | wc -l)" = 1 ]; }
is_same() { [ "$(pids "$1")" = "$(<"$NOTES/$1")" ]; }
none_is_parked() { lacks '\<parked\>' ssictl checkpoint ls 2>/dev/null; }
resumed() { expect soon none_is_parked; }

# note NUMBER... - waits for these programs, and notes their PIDs and those of their parents.
note() {
    for n; do
        soon pids "$n" >"$NOTES/$n"
        ps -o ppid= -p "$(head -n 1 "$NOTES/$n")" | xargs >"$NOTES/$n.parent"
    done
}

# ask COMMAND... - keeps what it says for `names`.
ask() { "$@" 2>&1 | tee -a $NOTES/said-all >$NOTES/said; }
says() { grep -qE -- "$1" $NOTES/said; }
names() { says "^  $1: ($(head -n 1 "$NOTES/$2")|$(<"$NOTES/$2.parent")) "; }
spares() { ! names '(would end|ended|warning)' "$1"; }

unit() { printf '%s\n' '[Unit]' After=ssid.service '[Service]' "${@:2}" '[Install]' WantedBy=multi-user.target >"/etc/systemd/system/$1.service"; }

is_clean() {
    ask systemd-run -qP ssictl reboot --dry-run
    expect lacks 'would end|warning' cat $NOTES/said
}

start_all() {
    local as_olga='setpriv --reuid olga --regid olga --clear-groups'
    useradd --uid 2101 --create-home --shell /bin/bash --password '*' olga
    loginctl enable-linger olga
    unit game Type=oneshot RemainAfterExit=yes User=olga 'ExecStart=screen -dmS game sleep 7101'
    unit script Type=oneshot RemainAfterExit=yes User=olga 'ExecStart=setsid -f sleep 7102'
    unit supervisor "ExecStart=sh -c 'setsid $as_olga sleep 7105 & wait'"
    unit wiki User=olga Slice=apps.slice 'ExecStart=sleep 7106'
    unit desktop User=olga PAMName=login 'ExecStart=sleep 7115'
    unit by-hand User=www-data 'ExecStart=sleep 7112'
    unit manual User=olga 'ExecStart=sleep 7122'
    unit nightly Type=oneshot 'ExecStart=sleep 7121'
    printf '%s\n' '[Timer]' OnCalendar=2099-01-01 >/etc/systemd/system/nightly.timer
    printf '%s\n' '#!/bin/sh' 'runuser -u olga -- screen -dmS one sleep 7103' "su - olga -c 'screen -dmS two sleep 7104'" \
        'systemd-run -q --uid olga sleep 7118' | install /dev/stdin /etc/rc.local
    systemctl -q enable "${UNITS[@]}"
    systemctl start --no-block nightly.timer nightly
    systemctl start "${UNITS[@]}" by-hand manual rc-local user@2101
    # It begins while a script of the boot may still start something.
    systemd-run -q --unit once su olga -c 'exec sleep 7119'
    printf '%s\n' '[Service]' Type=forking 'ExecStart=tmux -L unit new -d "exec sleep 7108"' '[Install]' WantedBy=default.target |
        olga sh -c 'mkdir -p ~/.config/systemd/user; cat >~/.config/systemd/user/desk.service'
    olga systemctl -q --user enable --now desk
    olga crontab - <<<"@reboot tmux -L boot new -d 'exec sleep 7109'
* * * * * rm $NOTES/due 2>&- && setsid -f sleep 7110 </dev/null >/dev/null 2>&1"
    printf '@reboot root %s\n' '/usr/sbin/runuser -u olga -- screen -dmS three sleep 7116' "sleep 40; su olga -c 'screen -dmS late sleep 7117'" >/etc/cron.d/owners
    systemd-run -q --scope --unit copy setsid -f sleep 7120 </dev/null &>/dev/null
    systemd-run -q --uid olga --slice user-2101.slice --unit in-slice sleep 7107
    systemd-run -q --unit backup sleep 7111
    systemd-run -q --scope --slice user-0.slice tmux -L root new -d 'exec sleep 7113'
    systemd-run -q --uid olga --unit lines sh -c $'exec sleep 7114\nDelegate=yes\n'
    systemd-run -q --on-active=3h --unit later true
    olga systemd-run -q --user --on-active=3h --unit reminder true
    note "${KEPT[@]}" "${ANEW[@]}" "${ENDED[@]}"
}

names_losses() {
    for n in "${ANEW[@]}" "${ENDED[@]}"; do expect names "$1" "$n"; done
    for n in "${KEPT[@]}"; do expect spares "$n"; done
    expect says "^  $1: later.timer"
    expect says "^  $1: reminder.timer"
}

foresee() {
    ask ssictl reboot --dry-run
    names_losses 'would end'
    expect says '^in all: 7 programs to keep, and 13 not'
}

each_runs_once() {
    resumed
    for n in "${ANEW[@]}" "${OF_CRON[@]}"; do soon pids "$n"; done
    for n in "${KEPT[@]}"; do expect is_same "$n"; done
    for n in "${ANEW[@]}" "${OF_CRON[@]}"; do expect runs_once "$n"; done
    expect systemctl is-active game
    expect systemctl is-active lines
    expect olga systemctl --user is-active desk
}

check_first() {
    each_runs_once
    ask ssictl reboot status
    names_losses ended
    ask olga ssictl reboot status --news
    expect says '^  ended: reminder.timer'
}

start_by_cron() {
    olga touch $NOTES/due
    note "${ANEW[@]}" "${OF_CRON[@]}" 7110
    ask ssictl reboot --dry-run
    expect names 'would end' 7109
    expect spares 7110
}

check_second() {
    each_runs_once
    expect is_same 7110
    ask ssictl reboot status
    for n in "${ANEW[@]}" "${OF_CRON[@]}"; do expect names ended "$n"; done
    # A user does not start the cron that an administrator has stopped.
    systemctl stop cron
    pkill -KILL -fx 'sleep 7110' || true
    soon test ! -e "/proc/$(<$NOTES/7110)"
    expect olga ssictl restart "$(<$NOTES/7110)"
    expect test "$(systemctl is-active cron)" = inactive
    # The units that were kept stop like any other.
    systemctl stop game
    olga systemctl --user stop desk
    expect test -z "$(pids '710[18]')"
    expect lacks . find /etc/systemd -name '*ssid-parked*'
}

end_all() {
    olga crontab -r
    systemctl -q disable --now "${UNITS[@]}"
    systemctl stop rc-local
    for name in "${UNITS[@]}" by-hand manual nightly; do rm "/etc/systemd/system/$name.service"; done
    rm /etc/rc.local /etc/cron.d/owners /etc/systemd/system/nightly.timer
    loginctl disable-linger olga
    pkill -fx '(/usr/bin/)?sleep 71[012].' || true
    systemctl stop user-2101.slice
    soon userdel --remove olga
    systemctl daemon-reload
    systemctl start cron
    systemctl reset-failed
    remove_images
}
