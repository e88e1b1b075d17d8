# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# What the scripts that build and install packages have in common. Source it after common.sh.

# suite_of SERIES|RELEASE - prints where Debian trixie has that kernel: in stable, or in backports.
suite_of() { if [ "$(series "$1")" = 6.12 ]; then echo stable; else echo backports; fi; }

# Prints the files in build/deb/ of the package unum and its parts, without any modules.
program_packages() { printf '%s\n' "$TOP"/build/deb/unum*.deb | grep -vE '/unum-(modules-|dkms_)[^/]*$'; }
