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
