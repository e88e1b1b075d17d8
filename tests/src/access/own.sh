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
