# SPDX-License-Identifier: GPL-2.0-only
#
# Kbuild's rules for the Rust layer: `core` from rust-src, and the crates that `take` has put into linux/. It is built for every
# kernel, so neither CONFIG_RUST nor the kernel's own rustc is needed.

rust := $(src)/layer/linux/rust
out := $(abspath $(obj))/layer/rust
crates := core compiler_builtins ffi build_error pin_init zerocopy bindings kernel
layer-y := layer/helpers.o $(patsubst %,layer/rust/%.o,$(filter-out build_error,$(crates)))
CFLAGS_layer/helpers.o := -Wno-missing-prototypes -Wno-missing-declarations
clean-files += layer/rust

rustc-number := $(shell $(RUSTC) --version | awk -F '[ .-]' '{ print $$2 * 100000 + $$3 * 100 + $$4 }')
core-source := $(shell $(RUSTC) --print sysroot)/lib/rustlib/src/rust/library/core/src/lib.rs
core-edition := $(shell [ $(rustc-number) -ge 108700 ] && echo 2024 || echo 2021)

# What the kernel's configuration says about rustc holds for the one that has built it.
$(out)/cfg: $(objtree)/include/generated/rustc_cfg
	$(Q)mkdir -p $(out)/bindings
	$(Q){ grep -v CONFIG_RUST $<; printf -- '--cfg=CONFIG_%s\n' RUST RUST_OVERFLOW_CHECKS; } >$@
$(out)/target.json: $(out)/cfg
	$(Q)$(RUSTC) --edition=2021 --cap-lints=allow -o $(out)/target $(rust)/../scripts/generate_rust_target.rs
	$(Q){ cat $(objtree)/include/config/auto.conf; echo CONFIG_RUSTC_VERSION=$(rustc-number); } | $(out)/target >$@.new
	$(Q)mv $@.new $@

# kbuild has the flags for IBT, rethunks and padding in any case. But without CONFIG_RUST it turns the checks for overflows off.
crate-flags = $(filter-out --target=% --edition=% -Coverflow-checks=% @%,$(rust_flags)) @$(out)/cfg --target=$(out)/target.json \
	-Coverflow-checks=y -Zunstable-options --sysroot=/dev/null -L$(out) --crate-type=rlib --edition=$(or $(edition),2021)

# ---- Macros, which run in the compiler. ----

syn-features := clone-impls derive full parsing printing proc-macro visit visit-mut
parsers := $(out)/libproc_macro2.rlib $(out)/libquote.rlib $(out)/libsyn.rlib
macro = $(Q)$(RUSTC) --cap-lints=allow -L$(out) --out-dir=$(out) --crate-name=$(patsubst lib%,%,$(basename $(@F))) $< \
	$(patsubst $(out)/lib%.rlib,--extern=%,$(filter %.rlib,$^)) \
	$(if $(filter %.so,$@),--crate-type=proc-macro --extern=proc_macro -Clinker=$(lastword $(CC)) -Clinker-flavor=gcc,--crate-type=rlib)

$(out)/libproc_macro2.rlib: $(rust)/proc-macro2/lib.rs $(out)/cfg
	$(macro) --edition=2021 --cfg='feature="proc-macro"' --cfg=wrap_proc_macro
$(out)/libquote.rlib: $(rust)/quote/lib.rs $(out)/libproc_macro2.rlib
	$(macro) --edition=2018 --cfg='feature="proc-macro"'
$(out)/libsyn.rlib: $(rust)/syn/lib.rs $(out)/libproc_macro2.rlib $(out)/libquote.rlib
	$(macro) --edition=2021 $(patsubst %,--cfg='feature="%"',$(syn-features))
$(out)/libmacros.so: $(rust)/macros/lib.rs $(parsers)
	$(macro) --edition=2021 @$(out)/cfg
$(out)/libpin_init_internal.so: $(rust)/pin-init/internal/src/lib.rs $(parsers)
	$(macro) --edition=2021 --cfg=kernel --cfg=USE_RUSTC_FEATURES
$(out)/libzerocopy_derive.so: $(rust)/zerocopy-derive/lib.rs $(parsers)
	$(macro) --edition=2021 --cfg=zerocopy_unstable_linux

# ---- Crates. ----

layer = $(addprefix $(obj)/layer/rust/,$(addsuffix .o,$(1)))
quiet_cmd_layer = RUSTC   $@
      cmd_layer = OBJTREE=$(out)/.. CARGO_PKG_VERSION=0.8.54 $(RUSTC) $(crate-flags) --cap-lints=allow $(own-flags) \
	--crate-name=$(basename $(@F)) --emit=obj=$@,metadata=$(out)/lib$(basename $(@F)).rmeta $(filter-out %_generated.rs,$(filter %.rs,$^)) \
	$(after) $(cmd_objtool)
$(call layer,$(crates)): $(out)/target.json FORCE
	$(call if_changed,layer)
targets += layer/rust/build_error.o

# The kernel has no floating point and no division of 128 bits. compiler_builtins has functions of these names that panic.
intrinsics = $(shell sed -n 's/^    \(__[a-z]*[0-9]\),$$/\1/p' $(rust)/compiler_builtins.rs)
$(call layer,core): $(core-source)
$(call layer,core): private edition := $(core-edition)
$(call layer,core): private own-flags := --cfg=no_fp_fmt_parse
$(call layer,core): private after = ; $(OBJCOPY) $(foreach name,$(sort $(intrinsics)),--redefine-sym $(name)=__rust$(name)) $@
$(call layer,compiler_builtins): $(rust)/compiler_builtins.rs $(call layer,core)
# objtool would object that they never return, unless they are weak.
$(call layer,compiler_builtins): private after = ; $(OBJCOPY) -w -W '__*' $@
$(call layer,ffi): $(rust)/ffi.rs $(call layer,compiler_builtins)
# It is not linked in, so a `build_assert!` that the compiler cannot prove fails the build.
$(call layer,build_error): $(rust)/build_error.rs $(call layer,compiler_builtins)
$(call layer,zerocopy): $(rust)/zerocopy/src/lib.rs $(call layer,compiler_builtins)
$(call layer,zerocopy): private own-flags := --cfg=no_fp_fmt_parse
$(call layer,pin_init): $(rust)/pin-init/src/lib.rs $(call layer,compiler_builtins) $(out)/libpin_init_internal.so $(out)/libmacros.so
$(call layer,pin_init): private own-flags := --cfg=kernel --cfg=USE_RUSTC_FEATURES --extern=pin_init_internal --extern=macros
$(call layer,bindings): $(rust)/bindings/lib.rs $(call layer,ffi pin_init) $(out)/bindings/bindings_generated.rs
$(call layer,bindings): private own-flags := --extern=ffi --extern=pin_init
$(call layer,kernel): $(rust)/kernel/lib.rs $(call layer,bindings build_error zerocopy) $(out)/libzerocopy_derive.so
# Its functions are compiled only where the module uses them: the others may call what a kernel lacks.
$(call layer,kernel): private own-flags := -Zcross-crate-inline-threshold=always \
	$(addprefix --extern=,ffi pin_init build_error macros bindings zerocopy zerocopy_derive)

$(out)/bindings/bindings_generated.rs: $(out)/bindings/made
	@:
$(out)/bindings/made: $(out)/cfg $(obj)/generated/features.h \
	$(addprefix $(src)/,layer/bindings.h layer/helpers.c bindings/kernel.h bindings/generate src/sys/compat.h) | $(obj)/generated/shared.h
	$(Q)$(src)/bindings/generate layer $(src) $(@D) $(BINDGEN) $(clang-flags)
	$(Q)touch $@
