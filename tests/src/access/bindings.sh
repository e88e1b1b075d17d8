# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Bindings, imports and `ssictl cpu`. $1 is a directory of the user that n1 and n2 share.

session() { user env HOME="$home" /usr/libexec/ssi-session --private -- "$@"; }

directories() {
    mkdir -p "$1"/{a,b,c,d}
    cd "$1" || return
    say a/one a && say a/both a && say b/two b && say b/both b
}

guards() {
    home=$1
    install -d -m 700 /var/tmp/access/closed
    install -d /var/tmp/access/{closed/open,system,cover/hidden}
    install -m 600 /etc/hostname /var/tmp/access/system/secret
    install -m 4755 /usr/bin/id /var/tmp/access/system/id
    mknod -m 666 /var/tmp/access/system/null c 1 3
    mount -t tmpfs -o noexec cover /var/tmp/access/cover/hidden
    trap 'umount /var/tmp/access/cover/hidden' EXIT
    cp /usr/bin/id /var/tmp/access/cover/hidden/
    within session 'directories /var/tmp/access/own
        ln -s /etc link
        for place in /etc link ..; do refused "does not belong" ssictl bind a $place; done
        refused ordinary ssictl bind a /proc/$$/fdinfo
        refused ordinary ssictl bind /proc/$$ c
        refused "Permission denied" ssictl bind ../closed/open c
        refused "mount below" ssictl bind ../cover c
        refused "bound nothing" ssictl unbind ../cover/hidden
        refused "only root" /usr/libexec/ssi-session --change "{\"Repeat\":[0,0,[],[]]}"
        refused privileges setpriv --no-new-privs ssictl bind a c
        refused "not exported" ssictl import n3:/srv c
        (cd; refused "ssictl shell" on n2 ssictl bind /usr/share ~)
        ssictl bind ../system c; ssictl bind -a ../system d; ssictl bind -b ../cover/hidden b
        for place in c d; do
            is "$($place/id -u)" 1000
            for file in secret null; do refused "Permission denied" cat $place/$file; done
        done
        refused "Permission denied" b/id
        is "$(grep -c access/own /proc/1/mountinfo)" 0
        refused "on no shared file system" ssictl why $$'
    refused 'ssictl shell' user ssictl bind /var/tmp/access/own/{a,c}
    refused 'you have opened' ssictl shell -c 'runuser -u user ssictl bind /etc /var/tmp/access/own/c'
}

bindings() {
    home=$1
    within session 'directories ~/bound
        ssictl shell -c "ssictl bind a c"; is "$(ls c)" ""
        cd c; ssictl bind ../a .; refused "no longer the directory" ssictl why $$
        cd ~/bound/c; ssictl unbind ~/bound/c; refused "" ssictl why $$; cd ~/bound
        ssictl bind a c; exec 7<c; ssictl unbind c; refused "no longer the directory" ssictl why $$; exec 7<&-
        mkdir -p {p,q}/x; ssictl bind a p/x; ssictl bind b q/x
        swap() { mv p r; mv q p; mv r q; }
        swap; refused "no longer the directory" ssictl why $$; swap; ssictl unbind p/x; ssictl unbind q/x
        ssictl bind a c; say c/new x; is "$(<a/new)" x
        ssictl bind -a b c; is "$(cat c/{one,two,both} | xargs)" "a b a"
        ssictl bind -b b c; is "$(<c/both)" b
        ssictl bind -a a d; ssictl unbind a d; is "$(ls d)" ""
        ssictl bind a d; exec 9>>d/log; cd c
        for node in n2 n1 n2; do
            say /ssi/proc/$$/node $node; is "$(</proc/sys/kernel/hostname)" $node
            is "$(cat one both ../d/both | xargs)" "a b a"; echo $node >&9
        done
        exec 9>&-; cd ..; is "$(xargs <a/log)" "n2 n1 n2"
        ssictl unbind d
        refused "other bindings" ssictl why $$ --to n1
        ssictl bind a d; say /ssi/proc/$$/node n1
        refused "cannot be stored" ssictl suspend $(sleeper env)
        # The NFS client of n2 may still find the old directory under that name. It has never seen the second one.
        mv a old; mkdir a e
        if say /ssi/proc/$$/node n2; then is "$(<d/one)" a; say /ssi/proc/$$/node n1; fi
        ssictl unbind c; ssictl bind e d; mv e older; mkdir e
        refused "not the directory that was bound" ssictl why $$ --to n2
        refused "not the directory" ssictl bind -a b d; test d -ef older
        ssictl unbind d; is "$(ls -A c)$(ssictl bind -o json)" "[]"
        on n2 true'
    user rm -r "$home/bound"
}

cpu() {
    home=$1
    within session 'directories ~/far; directories /var/tmp/access/near
        ssictl bind ~/far/a ~/far/c; ssictl bind b ~/far/d; ssictl bind -a a c'"
        is \"\$(ssictl cpu n2 sh -c 'cat /proc/sys/kernel/hostname a/one c/one ~/far/c/one ~/far/d/two; echo x >made' | xargs)\" 'n2 a a a b'"'
        ln -s "$PWD/made" link; is "$(ssictl cpu n2 cat link)" x
        is "$(<made)" x
        is "$(ssictl cpu n2 <<<"exit 7"; echo $?)" 7
        refused "no shared file system" ssictl cpu n2 sh -c "ssictl why \$\$"'
    install -m 600 /etc/hostname /var/tmp/access/near/secret
    within user 'cd /var/tmp/access/near; refused "Permission denied" ssictl cpu n2 cat secret'
    soon '! pgrep -x sftp-server'
    within user 'cd /var/tmp/access/near; refused namespace ssictl cpu n2 sh -c "ssictl why -o json \$(pgrep -x sftp-server)"'
    soon 'ssictl shell -c "! pgrep -x sshfs\|sftp-server"'
    user rm -r "$home/far"
}

imports() {
    home=$1
    on n2 install -d -o user '/srv/my data' /srv/fixed
    refused 'only root' user ssictl export n2:/etc
    refused 'no directory' ssictl export n2:/missing
    refused 'no NFS server' ssictl export n1:/srv
    on n2 install -d /srv/fixed/inner
    refused 'could replace' ssictl export n2:/srv/fixed/inner
    ssictl export 'n2:/srv/my data'
    ssictl export n2:/srv/fixed --read-only
    within session 'directories ~/imported
        refused "not exported" ssictl import n3:/home c
        ssictl import "n2:/srv/my data" c; ssictl import 2:/srv/fixed/ d
        has "$(findmnt -no OPTIONS c)" nosuid,nodev
        refused Read-only touch d/x
        say c/file one; exec 9>c/log
        for node in n2 n1; do
            say /ssi/proc/$$/node $node; is "$(</proc/sys/kernel/hostname) $(<c/file)" "$node one"; echo $node >&9
            lacks c/log ssictl deps $$
        done
        exec 9>&-; is "$(on n2 cat "/srv/my data/log" | xargs)" "n2 n1"
        refused "" flock -o c/file ssictl run --on n2 -- flock -n c/file true
        ssictl unbind c; ssictl unbind d'
    ssictl export --remove 'n2:/srv/my data'
    ssictl export --remove n2:/srv/fixed
    is "$(on n2 exportfs)" ''
    user rm -r "$home/imported"
}
