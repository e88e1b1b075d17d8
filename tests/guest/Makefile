# SPDX-License-Identifier: MIT OR Apache-2.0
#
# Runs inside the build root, where the compiler and the C library are those of the test VMs:
# OUT/dynamic/NAME is position independent and dynamic, as Debian builds, OUT/static/NAME static.

OUT ?= out
CFLAGS := -std=gnu17 -O2 -g -pthread -Wall -Wextra -Werror -iquote .

# A name may occur in only one folder.
sources := $(filter-out m32/% files/held/%,$(wildcard *.c */*.c */*/*.c))
programs := $(basename $(notdir $(sources)))
$(if $(filter $(words $(programs)),$(words $(sort $(programs)))),,$(error two programs have the same name))
VPATH := $(sort $(dir $(sources)))

all: $(programs:%=$(OUT)/dynamic/%) $(programs:%=$(OUT)/static/%) $(OUT)/static/compat

$(OUT)/dynamic/%: %.c guest.h Makefile | $(OUT)/dynamic
	$(CC) $(CFLAGS) -fPIE -pie -o $@ $(filter %.c,$^)

$(OUT)/static/%: %.c guest.h Makefile | $(OUT)/static
	$(CC) $(CFLAGS) -static -o $@ $(filter %.c,$^)

$(foreach linked,dynamic static,$(OUT)/$(linked)/futex $(OUT)/$(linked)/contend): pair.h
$(OUT)/dynamic/held $(OUT)/static/held: $(wildcard files/held/*.[ch])
$(OUT)/dynamic/named $(OUT)/static/named: named.h
$(foreach linked,dynamic static,$(OUT)/$(linked)/net $(OUT)/$(linked)/turns): tls.h
$(foreach linked,dynamic static,$(OUT)/$(linked)/paging $(OUT)/$(linked)/paging-storm): stamps.h
$(OUT)/static/recorded: CFLAGS += -s -nostdlib -fno-stack-protector -e main

twins := $(OUT)/dynamic/twin $(OUT)/static/twin
$(twins): $(wildcard twin/*.h) $(OUT)/twin-names.h
$(twins): CFLAGS += -I$(OUT)

# The names of all system calls, and the words in capitals of the twins' tables, outside of comments and strings.
$(OUT)/twin-names.h: $(wildcard twin/*/*.txt) | $(OUT)/static
	{ $(CC) -dM -E -include sys/syscall.h - </dev/null | grep -ow 'SYS_[a-z0-9_]*'; \
		sed 's/#.*//; s/"[^"]*"//g' $^ | grep -ow '[A-Z][A-Z0-9_]*'; } | LC_ALL=C sort -u | sed 's/.*/NAME(&)/' >$@

# There is no 32-bit library, and it needs none.
$(OUT)/static/compat: m32/compat.c Makefile | $(OUT)/static
	$(CC) -m32 -std=gnu17 -O1 -Wall -Wextra -Werror -ffreestanding -fno-pie -no-pie -nostdlib -static -o $@ $<

$(OUT)/dynamic $(OUT)/static:
	mkdir -p $@

.DELETE_ON_ERROR:
