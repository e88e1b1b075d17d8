# SPDX-License-Identifier: GPL-2.0-only
#
# Builds the modules with the compilers of this machine: see the script `native`. kbuild reads Kbuild, and not this file.

KDIR ?= /lib/modules/$(shell uname -r)/build
OUT ?= ../build/native
export KDIR KSRC OUT

modules:
	@./native

.PHONY: modules
