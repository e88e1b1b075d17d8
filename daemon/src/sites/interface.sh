# shellcheck shell=bash
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Sets the tunnel up, without disturbing one that works: NAME ADDRESS PORT FORWARDS [SILENT_KEY]... The input is for wg(8).

set -e
exec 2>&1
name=$1 address=$2 port=$3 forwards=$4
# The ranges of daemon/state/src/reach.rs.
all=169.254.196.0/22 untrusted=169.254.196.0/23 joiners=169.254.196.0/24
# The cluster IPs of Services, which pods reach through their bridge.
services=169.254.198.32-169.254.198.239
PATH=/usr/sbin:/usr/bin
hash wg nft 2>/dev/null || { echo "run \`apt install wireguard-tools nftables\`" && exit; }

# Edge nodes and holders of a token can open connections only to ssid. No packet passes between the tunnel and another network.
nft -f - <<END
destroy table inet $name
table inet $name {
    chain input {
        type filter hook input priority -1
        ip saddr $all iifname != { "$name", "lo" } drop
        ip daddr $all ip daddr != $services iifname != { "$name", "lo" } drop
        ip saddr $untrusted iifname "$name" goto untrusted
    }
    chain untrusted {
        ip daddr != $address drop
        tcp dport $port accept
        tcp flags & (syn | ack) != syn accept
        drop
    }
    chain forward {
        type filter hook forward priority -1
        iifname "$name" oifname != "$name" drop
        oifname "$name" iifname != "$name" drop
        ip saddr $joiners drop
    }
}
END
[ -e "/sys/class/net/$name" ] || ip link add "$name" type wireguard
# WireGuard takes the handshake of a peer whose clock went back for a replay, until it forgets that peer.
for key in "${@:5}"; do wg set "$name" peer "$key" remove; done
wg syncconf "$name" /dev/stdin
[[ $(ip -4 -o address show dev "$name") = *" $address/"* ]] || ip address flush dev "$name"
# The packets fit into 1280 bytes, also over IPv6.
ip -batch - <<END
address replace $address/32 dev $name
link set $name mtu 1200 up
END
# Other algorithms take each lost packet for congestion.
ip route replace $all dev "$name" congctl bbr 2>/dev/null || ip route replace $all dev "$name"
echo "$forwards" >"/proc/sys/net/ipv4/conf/$name/forwarding"
echo ready
