# shellcheck shell=bash disable=SC2016
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Sites and edge nodes. 192.0.2.0/24 stands for the internet.

number=$(tr -d n </proc/sys/kernel/hostname)
wire=$(basename /sys/class/net/e*)
router() { ip netns exec router "$@"; }
# row NAME - the state and role of a node.
row() { ssictl node ls | awk -v name="$1" '$2 == name { print $4, $NF; found = 1 } END { exit !found }'; }
term() { grep -aoh '"term":[0-9]*' -r /var/lib/ssid/agreed | sort -V | tail -n 1 | grep .; }
# memory MIB - prints the PID of a program that checks its memory for `intact PID`, and ends.
memory() {
    user python3 -c 'import os, signal, sys, zlib
kept = os.urandom(int(sys.argv[1]) << 20)
was = zlib.crc32(kept)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
if pid := os.fork(): sys.exit(print(pid))
os.closerange(0, 3)
signal.sigwait([signal.SIGUSR1])
if was == zlib.crc32(kept): os.mkdir("/tmp/intact")' "$1"
}
intact() { kill -USR1 "$1" && soon 'test -d /tmp/intact' && rmdir /tmp/intact; }
where() { cat "/ssi/proc/$1/node"; }

# Only the UDP port is open.
gateway() {
    ip address replace "192.0.2.$number/24" dev "$wire"
    nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }
        add rule ip wall in udp dport 7400 accept; add rule ip wall in ip saddr 192.0.2.0/24 drop'
    ssictl site open "192.0.2.$number"
}

# Puts a router with NAT before this machine, which gets the private address of n1 or n2. n3 and n4 share their network.
go_far() {
    ip netns add router
    ip link set "$wire" netns router
    ip link add lan type veth peer inner netns router
    router ip -batch - <<END
link set $wire up
link add vlan link $wire type vlan id 7
link add wan link $wire type macvlan
link add switch up type bridge
link set vlan master switch up
link set inner master switch up
link set wan mtu 1280 up
address add 10.77.0.25$number/24 dev switch
address add 192.0.2.$number/24 dev wan
END
    router sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.all.arp_ignore=1
    router nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oif wan masquerade random'
    line 1%
    ip address add "10.77.0.$((number - 2))/24" dev lan
    ip link set lan up
    ip route add default via "10.77.0.25$number"
}

# line LOSS [MS] - in each direction.
line() { for way in wan switch; do router tc qdisc replace dev $way root netem delay "${2:-20}ms" loss "$1" limit 10000; done; }

roam() {
    router ip address flush dev wan
    router ip address add "192.0.2.$1/24" dev wan
}

moves() {
    has "$(ssictl site ls | grep lab)" ' ms '
    is "$(row n3)" 'up learner'
    refused 'no value' user ssictl kv get unum/sites/nodes
    lacks n3 ssictl run --explain -- true
    user tmux new -d python3 -q
    user tmux send 'import os; kept = os.urandom(4 << 20); was = hash(kept[1:]); print(6 * 7)' Enter
    soon 'has "$(user tmux capture-pane -p)" 42'
    pid=$(user tmux display -p '#{pid}')
    for node in n3 n2; do
        has "$(user ssictl migrate "$pid" --to $node --wait 2>&1)" 'at another site'
        user tmux send 'print(open("/proc/sys/kernel/hostname").read().strip(), was == hash(kept[1:]))' Enter
        soon 'has "$(user tmux capture-pane -p)" "$node True"'
    done
    has "$(ssictl drain n2 --dry-run 2>&1 | grep "^$pid")" n1
    user tmux kill-server
    setpriv --reuid 1000 --regid 1000 --clear-groups ssictl port serve \~/upper -- tr a-z A-Z &>/dev/null &
    soon 'is "$(user ssictl run --on n3 -- ssictl port call \~/upper far)" FAR'
    kill $!
}

# mib COMMAND... - how many MiB come through the router for it.
mib() {
    before=$(router cat /sys/class/net/wan/statistics/rx_bytes)
    "$@" && echo $((($(router cat /sys/class/net/wan/statistics/rx_bytes) - before) >> 20))
}
get() { is "sha256:$(ssictl store get "$1" | sha256sum)" "$1  -"; }
crossed() { mib get "$1"; }

# ping_nfs OPTIONS - the length of the gateway's answer to the empty call of NFS 4.
ping_nfs() {
    python3 -c 'import os, struct, time; os.write(1, struct.pack(">11I", 1 << 31 | 40, 1, 0, 2, 100003, 4, *[0] * 5)); time.sleep(5)' |
        socat - "TCP:169.254.198.254:570,connect-timeout=5$1" | wc -c
}

# login STEP - runs it in an ssh session of the user.
login() { runuser -u user -- ssh "n$number" bash -e <<<"$(declare -f); user() { \"\$@\" </dev/null; }; $1"; }

# Root and the users of an edge node, with the product's tools. $1 is a process of its user on a server, $2 one of root.
edge() {
    soon 'grep -rq hers /etc/userdb'
    is "$(grep -rl 'his\b\|"ben"' /etc/userdb /var/lib/ssid)" ''
    is "$(user ssictl kv get shown)" 1
    user ssictl lock u1000/a -- true
    has "$(user ssictl top)" n1
    user ssictl migrate "$1" --to n2
    refused 'another user' user ssictl kill "$2"
    refused 'no value' user ssictl kv get unum/sites/nodes
    refused 'speaks only for' ssictl kv get shown
    refused 'edge node' ssictl node cordon n1
    refused 'edge node' user ssictl run --on n1 -- true
    user ssictl migrate "$1" --to n1
    user ssictl migrate "$1" --to laptop
    kill -0 "$1"
    user ssictl migrate "$1" --to n1
    for server in 169.254.198.{1,2}; do
        socat -u /dev/null "TCP:$server:7400,connect-timeout=9"
        refused 'timed out' socat -u /dev/null "TCP:$server:22,connect-timeout=2"
    done
}
