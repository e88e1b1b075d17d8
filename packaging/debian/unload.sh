#!/bin/sh
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Stops ssid and unloads the module if unum-core is being removed, or fails if processes would end by that. The packages that
# depend on unum-core go first, so they run this before they change anything.
set -e

if [ "$DPKG_MAINTSCRIPT_PACKAGE" != unum-core ]; then
    case $(dpkg-query -Wf '${db:Status-Want}' unum-core) in install | hold) exit 0 ;; esac
fi

# The module can be unloaded only while no process of this node is elsewhere, and none of another node is here.
if [ -d /run/systemd/system ]; then systemctl stop ssid; fi
if [ -e /sys/module/ssi ] && ! rmmod ssi; then
    if [ -d /run/systemd/system ]; then systemctl start ssid; fi
    echo "unum: not removed, because processes would end: \`ssictl ps\` lists those that are not at home." >&2
    echo "unum: Move them home, or run \`ssictl node leave --force\`, which ends them. Then remove unum again." >&2
    if grep -q ' ssi_shm ' /proc/mounts; then
        echo "unum: The common /dev/shm keeps the module, too: remove common_shm from /etc/ssid/ssid.toml, and reboot." >&2
    fi
    exit 1
fi
