# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Capabilities and the access list.

token() {
    cd /var/tmp/access || return
    pid=$(sleeper user) other=$(sleeper user)
    refused 'another user' anna ssictl cap create "pid:$pid" --rights signal
    refused 'another user' anna ssictl kill -s STOP "$pid"
    user ssictl cap create "pid:$pid" --rights signal,move --ttl 8h >wide
    anna ssictl --socket /nowhere cap narrow wide --rights signal >./narrow
    anna ssictl cap narrow narrow --rights signal,move --object '*' >widened
    anna ssictl cap narrow wide --ttl 1s >short
    anna ssictl --cap wide migrate "$pid" --to n2
    SSI_CAP=$(<narrow) on n3 setpriv --reuid anna --regid anna --clear-groups ssictl kill -s STOP "$pid"
    soon 'is "$(state $pid)" T'
    refused 'does not give' anna ssictl --cap widened migrate "$pid" --to n3
    refused 'does not give' anna ssictl --cap widened kill "$other"
    soon 'refused "no longer" anna ssictl --cap short kill -s 0 $pid'
    refused 'only be narrowed' anna ssictl --cap wide cap create '*' --rights signal
    SSI_CAP=$(tr a-y b-z <wide) refused 'not valid' anna ssictl kill "$pid"
    refused 'issued no' anna ssictl cap revoke wide
    anna ssictl --cap wide migrate "$pid" --to n1
    fold -w 60 narrow | sed 's/$/\r/' | anna ssictl --cap - kill -s CONT "$pid"
    user ssictl cap revoke wide
    SSI_CAP=$(<narrow) refused revoked on n3 ssictl kill "$pid"
    has "$(ssictl events)" "signal pid:$pid with"
    is "$(grep -rlF "$(head -c 60 wide)" /var/lib/ssid /var/log /run/ssid /run/log 2>/dev/null)" ''

    # Another process of the same user gets the PID.
    user ssictl cap create "pid:$other" --rights signal,move >old
    kill "$other"
    soon '! test -e /proc/$other'
    last=$(</proc/sys/kernel/ns_last_pid)
    say /proc/sys/kernel/ns_last_pid $((other - 1))
    setpriv --reuid 1000 --regid 1000 --clear-groups sleep 5252 </dev/null &>/dev/null &
    say /proc/sys/kernel/ns_last_pid "$last"
    is $! "$other"
    refused 'no process' anna ssictl --cap old kill "$other"
    refused 'no process' anna ssictl --cap old migrate "$other" --to n2
    ssictl cap revoke old
}

issuer() {
    cd /var/tmp/access || return
    ssictl acl allow @students write,lock --on 'class/*'
    anna ssictl cap create '*' --rights read,write,lock >all
    user ssictl --cap all kv put class/a 1
    refused 'only root' user ssictl --cap all kv put other 1
    refused 'Permission denied' user mkdir /ssi/kv/other
    anna mkdir /ssi/kv/class/sub
    gpasswd -d anna students
    refused 'only root' user ssictl --cap all kv put class/a 2
    usermod -e 1 anna
    refused 'has expired' user ssictl --cap all kv get class/a
    usermod -e '' -G students anna
    user ssictl --cap all lock class/b --ttl 6 -- sleep 5252 2>/dev/null &
    soon 'anna ssictl lock ls | grep class/b'
    ssictl cap revoke all
    wait $! || is $? 7
    ssictl cap create 'kv:*' --rights read,write >values
    refused 'does not give' user ssictl --cap values kv put unum/access/rules x
    refused 'does not give' user ssictl --cap values kv get unum/capabilities/0
    ssictl cap revoke values
    rm /ssi/kv/class/a
    ssictl acl rm @students write,lock --on 'class/*'
}

rules() {
    pid=$(sleeper anna)
    refused 'only root' anna ssictl acl allow anna run
    refused 'no group' ssictl acl deny @studnets run
    has "$(ssictl acl allow @students run,move --on '*2' 2>&1)" 'no rule denies'
    ssictl acl deny @students run,move
    is "$(ssictl acl check anna run n2)" 'allowed: the rule is: allow @students run on node:*2'
    refused 'denied: the rule is: deny @students move on node:*' ssictl acl check anna move node:3
    refused 'deny @students move' anna ssictl migrate "$pid" --to n3
    unwritten 'Permission denied' within anna "say /ssi/proc/$pid/node n3"
    refused 'deny @students run' ssictl migrate "$pid" --to n3
    refused 'deny @students run' anna ssictl run --on n3 -- true
    user ssictl run --on n3 -- true
    anna ssictl migrate "$pid" --to n2
    anna ssictl migrate "$pid" --to n1
    ssictl node cordon n2
    # A drain leaves the processes of services alone.
    [ ! -d /run/systemd/system ] || { scoped=$pid; pid=$(systemd-run -q --scope --slice user-1551 bash -c "$(declare -f anna sleeper); sleeper anna"); kill "$scoped"; }
    has "$(ssictl drain n1 --dry-run 2>&1 | grep "$pid")" not-hosted
    refused cordoned anna ssictl migrate "$pid" --to n2
    ssictl node uncordon n2
    ssictl acl allow anna run --on n3
    anna ssictl run --on n3 -- true
    refused 'deny @students move' anna ssictl migrate "$pid" --to n3
    ssictl kv put marks 1
    ssictl acl deny @students read --on marks
    refused 'deny @students read' anna ssictl kv get marks
    is "$(anna ls /ssi/kv | grep marks)$(user cat /ssi/kv/marks)" 1
    rm /ssi/kv/marks
    ssictl acl ls | sed 1d | while read -r _ who action object; do ssictl acl rm "$who" "$action" --on "$object"; done
    anna ssictl migrate "$pid" --to n3
}

# An image does not open the node that has made it.
images() {
    pid=$(sleeper anna)
    anna ssictl migrate "$pid" --to n2 --wait
    anna ssictl checkpoint "$pid"
    kill "$pid"
    soon '! test -e /proc/$pid'
    ssictl acl deny anna run --on n2
    soon 'refused "access list" anna ssictl run --on n2 -- true'
    refused 'access list' anna ssictl restart "$pid" --on n2
    ssictl acl rm anna run --on n2
    ssictl node cordon n2
    soon 'refused cordoned anna ssictl run --on n2 -- true'
    refused cordoned anna ssictl restart "$pid" --on n2
    ssictl node uncordon n2
    soon 'anna ssictl run --on n2 -- true'
    anna ssictl restart "$pid" --on n2
    ssictl checkpoint rm "$pid"
}

# An image gets around neither Yama nor a service.
confined() {
    local scope=/proc/sys/kernel/yama/ptrace_scope unit=/sys/fs/cgroup/system.slice/web.service
    cd /var/tmp/access || return
    pid=$(sleeper anna)
    say $scope 1
    refused 'may not read' anna ssictl checkpoint "$pid" -o image
    say $scope 0
    anna ssictl checkpoint "$pid" -o image

    mkdir -p $unit
    pid=$(say $unit/cgroup.procs 0 && sleeper web)
    refused web.service web ssictl suspend "$pid"
    ssictl suspend "$pid"
    (say $unit/cgroup.procs 0 && refused web.service web ssictl resume "$pid")
    ssictl checkpoint rm "$pid"
    soon "rmdir $unit || ! test -e $unit"
}

web() { setpriv --reuid www-data --regid www-data --clear-groups "$@"; }
