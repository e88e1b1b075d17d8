# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Scripts and backups that handle all values or files leave Unum's own alone.

records() {
    ssictl cap create 'kv:app/*' --rights read,write >/var/tmp/access/token
    name=unum/capabilities/0
    before=$(ssictl kv get $name)
    revision=$(ssictl kv put unumbered 1)
    ssictl kv ls un | awk 'NR > 1 { print $1 }' | xargs -n1 ssictl kv rm
    refused 'no value' ssictl kv get unumbered
    rm -rf /ssi/kv/un* /ssi/kv/unum/*
    is "$(<"/ssi/kv/$name")" "$before"
    refused --internal ssictl kv rm $name
    refused --internal ssictl kv put $name x
    refused 'not permitted' rm /ssi/kv/$name
    refused 'not permitted' say /ssi/kv/unum%2Fnew x
    refused 'only root' user ssictl kv put --internal unum/new x
    ssictl kv put --internal unum/new x
    has "$(ssictl kv ls unum/)" unum/new
    ssictl kv rm --internal unum/new
    ssictl kv watch --after "$revision" >/var/tmp/access/changes &
    soon 'grep unumbered /var/tmp/access/changes'
    kill $!
    refused '' grep unum/ /var/tmp/access/changes
    ssictl cap revoke /var/tmp/access/token
}

backup() {
    cd /var/tmp/access || return
    ssictl cap create 'kv:app/*' --rights read,write >token
    ssictl kv put saved 1
    exec 9>/ssi/lock/nightly
    stamp=$(stat -c %Y /ssi/kv/saved)
    timeout 30 cp -a /ssi copy
    timeout 30 find /ssi/lock -type f -exec sha256sum {} +
    is "$(find copy -name unum)$(<copy/kv/saved)" 1
    is "$(find copy/kv -perm -o+w)" ''
    tar -cf all.tar /ssi
    sleep 1
    is "$(stat -c %Y /ssi/kv/saved)" "$stamp"
    ssictl kv put saved 2
    (($(stat -c %Y /ssi/kv/saved) > stamp))
    ssictl cap revoke token
    # It cannot set owners and modes.
    tar -xf all.tar -C / 2>/dev/null || is $? 2
    is "$(ssictl kv get saved)" 1
    refused '' ssictl --cap token kv put app/x 3
    ssictl kv rm saved
}

before_restore() {
    ssictl cap create 'kv:app/*' --rights read >/var/tmp/access/old
    ssictl cluster token create >/dev/null
}

# Replaces the files of the state by those of an archive, as the restore of a backup does.
restore() {
    cd /var/lib/ssid || return
    tar -cf /var/tmp/access/ssid.tar agreed ./*.{pem,json}
    tar -xf /var/tmp/access/ssid.tar
}

after_restore() {
    soon 'ssictl cap create "kv:app/*" --rights read >/var/tmp/access/new'
    refused 'not valid' ssictl --cap /var/tmp/access/old kv ls app/
    is "$(ssictl cluster token ls -o json)" '[]'
}

after_next_start() {
    soon 'ssictl --cap /var/tmp/access/new kv ls app/'
    ssictl cap revoke /var/tmp/access/new
}

# Lists of processes show a user no more than the /proc of his node, and that of theirs.
hidepid() {
    own=$(sleeper user) others=$(sleeper anna)
    sees() { "$1" ssictl ps | awk '{ print $1 }' | grep -cxe "$own" -e "$others"; }
    is "$(sees user)" 2
    trap 'mount -o remount,hidepid=off,gid=0 /proc; kill $busy' EXIT
    mount -o remount,hidepid=invisible,gid=1552 /proc
    soon 'is "$(sees user)" 1'
    is "$(sees anna) $(sees env)" '2 2'
    is "$(user ls /ssi/proc | grep -cxe "$own" -e "$others")" 1
    is "$(user ssictl run --on n2 -- ssictl ps | grep -w -c -e "^ *$own" -e "^ *$others")" 1
    nice sh -c 'while :; do :; done' &>/dev/null &
    busy=$!
    # shellcheck disable=SC2317 # Its callers get it as an argument.
    usage() { "$1" python3 -Sc 'import _socket; s = _socket.socket(1); s.connect("/run/ssid/io.unum.Cluster")
s.send(b"{\"method\":\"io.unum.Cluster.Usage\"}\0"); print(s.recv(99999).decode()[:-1])'; }
    soon 'usage env | grep "\"pid\":$busy,"'
    lacks "\"pid\":$busy," usage user
}
