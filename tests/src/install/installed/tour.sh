# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2154
#
# The steps of tour.rs, which follow those of reboot.sh and unnoticed.sh. They leave nothing in /home, which becomes a volume.

open_login() {
    window idle 'ssh n1' '\$ ?$'
    answers idle "mark=here; $PLACE" '^at .* here .*session-.* active'
    grep '^at ' "$LOGS/window-idle.log" >"$LOGS/place"
}

# It is the same shell, with its terminal and its session.
end_login() {
    answers idle "$PLACE" '^at .* \.$'
    grep '^at ' "$LOGS/window-idle.log" | diff "$LOGS/place" - >&2
    types idle exit Enter
    soon shows idle 'has ended with 0'
    desk kill-server
    rm -r "$LOGS"
}

start_unit() {
    counting unit >"$LOGS/unit.sh"
    systemd-run --unit counter --uid user -p MemoryMax=80M sh "$LOGS/unit.sh"
    talks unit
}

ask_for_reboot() { setsid -f ssictl reboot --accept losses </dev/null &>/var/tmp/said; }

end_unit() {
    talks unit
    sort -c -n -u "$LOGS/unit.log" >&2
    test "$(<"/proc/$(pid unit)/cgroup") $(limit_of unit)" = "0::/system.slice/counter.service $((80 << 20))"
    systemctl is-active counter
    systemctl stop counter
    test ! -e "/proc/$(pid unit)"
    rm -r "$LOGS"
}
