#!/bin/sh
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# NetworkManager disconnects as soon as logind announces sleep. An edge node needs the network until its guests have left.

logind() { busctl "$1" org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager "$2"; }

[ -e /sys/class/net/unum-sites ] || exit 0
while [ "$(logind get-property PreparingForSleep)" = 'b true' ] && logind call ListInhibitors | grep -q '"Unum"'; do sleep 1; done
