# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash disable=SC2016
#
# The steps of selftest.rs. They follow those of reboot.sh.

forget_proofs() {
    rm -rf /var/lib/ssid/history/selftests.json /var/cache/unum
    sync
}

# The one start before the end of the test is that of its own program, which has left nothing.
was_tested_first() {
    soon grep -q 'the self-test has passed' /var/log/ssid.log
    test "$(sed '/the self-test has passed/q' /var/log/ssid.log | grep -c 'Restart: ')" = 1
    lacks selftest ssictl checkpoint ls
    lacks unum-selftest ls /var/tmp
}

# A service that counts, and would begin with 1 again if the boot started it.
keep_service() {
    sed -i '1i checkpoints.keep_services = ["counting"]' /etc/ssid/ssid.toml
    systemctl restart ssid
    user tee "$LOGS/count" >/dev/null <<<"while sleep 0.5; do echo \$((n += 1)); done >>$LOGS/counting.log"
    printf '%s\n' '[Unit]' After=ssid.service '[Install]' WantedBy=multi-user.target '[Service]' User=user \
        "ExecStart=sh $LOGS/count" >/etc/systemd/system/counting.service
    systemctl -q enable --now counting
    talks counting
}

drop_service() {
    systemctl -q disable --now counting stall
    rm -rf /etc/systemd/system/{counting,stall}.service /var/tmp/unum-selftest.*
    sed -i 1d /etc/ssid/ssid.toml
    systemctl restart ssid
}

# In the next boot, the test stands still as soon as it has started its program.
stall_next_test() {
    forget_proofs
    cat >/root/stall <<'END'
rm /root/stall; sync
until test=$(pgrep -f '^[^ ]*ssictl .*--before-resume'); do sleep 0.1; done
until [ -n "$(</proc/$test/task/$test/children)" ]; do :; done
kill -STOP $test
until pgrep -x ssi-selftest; do sleep 0.1; done
touch /run/stalled
END
    printf '%s\n' '[Unit]' Before=ssid.service ConditionPathExists=/root/stall '[Install]' WantedBy=multi-user.target \
        '[Service]' Nice=-20 'ExecStart=bash /root/stall' >/etc/systemd/system/stall.service
    systemctl -q enable stall
}

test_is_stalled() { test -e /run/stalled; }

status_says() { { ssictl status 2>&1 || true; } | grep -- "$1"; }

# all_wait WHY - no program runs, not even anew. Users can log in, and hear why.
all_wait() {
    soon status_says "Linux $(uname -r) has failed its self-test ($1.*): .*boot .*ssictl selftest --skip"
    soon test ! -e /run/nologin
    soon bash -c 'ssictl reboot status | grep "waits: .*has failed its self-test"'
    refused 'has failed its self-test' user ssictl resume "$(pid "${COUNTERS[0]}")"
    refused 'next, and has failed its self-test' ssictl reboot --accept warnings </dev/null
    lacks '^user .*(done counter|/count)$' ps -eww -o user,args
    test "$(ssictl checkpoint ls | grep -cw parked)" = 4
}

all_go_on() {
    count_once
    talks counting
    awk '$0 != NR { exit 1 }' "$LOGS/counting.log"
    soon systemctl -q is-active counting cron
    soon none_is_parked
    lacks 'failed its self-test' ssictl status
}
