#!/bin/sh
# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The packages of kernels and of their headers run this with their release. Whatever happens to Unum's modules, they must succeed.

[ -x /usr/libexec/unum/dkms ] || exit 0
case $0 in
*/postrm.d/*) /usr/libexec/unum/dkms forget "$1" ;;
*) /usr/libexec/unum/dkms build "$1" ;;
esac
exit 0
