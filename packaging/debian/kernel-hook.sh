#!/bin/sh
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The packages of kernels and of their headers run this with their release. Whatever happens to Unum's modules, they must succeed.

[ -x /usr/libexec/unum/dkms ] || exit 0
case $0 in
*/postrm.d/*)
    # The modules still fit a kernel that stays, or is installed again in the same version.
    case ${DEB_MAINT_PARAMS:-} in
    abort-upgrade* | "upgrade $(dpkg-query --show --showformat '${Version}' "${DPKG_MAINTSCRIPT_PACKAGE:-}" 2>/dev/null)") ;;
    *) /usr/libexec/unum/dkms forget "$1" ;;
    esac
    ;;
*) /usr/libexec/unum/dkms build "$1" ;;
esac
exit 0
