# SPDX-License-Identifier: MIT OR Apache-2.0
#
# The entry point for all builds and tests. Each target prepares everything that it needs. Results that are expensive to
# build are cached outside the tree, in UNUM_CACHE (default ~/.cache/unum). `make BENCH=1 all` builds variants for
# measurements and control tests into build/bench/; nothing else may use them.

MAKEFLAGS += --no-print-directory
SHELL := /bin/bash

CARGO := vm/rust cargo
BUILD := build$(if $(BENCH),/bench)
# A profile of Cargo.toml.
PROFILE := release
USER := ssid ssictl ssi-session ssi-selftest ssi-volume $(if $(BENCH),,agent switch)
HELPERS := ssi-access ssi-files ssi-pods

.DEFAULT_GOAL := help

help: ## list the targets
	@echo 'To try Unum: make demo. For your servers: make deb. For development:'
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 22

all: kmod ebpf user helpers ## build the module, the daemon and the tools into build/

kmod: ## build the module for each stock kernel named in vm/release
	@vm/kmod $(if $(BENCH),--bench,--all)

ebpf: ## build the eBPF programs, which are embedded in the daemon
	@vm/ebpf

user: ebpf programs ## build the user-space programs, statically linked

# If the eBPF programs are being built at this time, it waits for them.
programs:
	@echo "unum: building the user-space programs" >&2
	@vm/programs $(BUILD) $(PROFILE) '$(USER)' --package ssid --package ssictl --package ssi-selftest --package unum-volume \
		--package unum-vm $(if $(BENCH),--features ssid/bench)

# The demos do without them. A run of cargo for all would build the other programs again, with other features of their libraries.
helpers: ## build the programs for manifests, for /ssi, and for capabilities
	@vm/programs $(BUILD) $(PROFILE) '$(HELPERS)' $(addprefix --package ,$(HELPERS))
	@vm/dependencies save

deb: ## make Debian packages in build/deb/, for DKMS; with compiled modules for KERNEL=stable, backports or a release
ifeq ($(KERNEL)$(FLAVOUR),)
	@vm/rust true
	@$(MAKE) -j2 deb-tools deb-programs
	@packaging/build --dkms
	@ls build/deb/*.deb
	@echo 'unum: README.md says how to install these. build/deb/cockpit/ has the optional page for Cockpit.' >&2
else
	@packaging/newest
endif

deb-tools:
	@packaging/build --prepare

deb-programs:
	@$(MAKE) -j1 user helpers

repo: ## compile the modules for Debian's newest kernel, test it, and publish both in the apt repository REPO (/srv/unum)
	@packaging/newest "$${REPO:-/srv/unum}"

test-deb: all ## make the packages that tests install, for the kernels of vm/release
	@packaging/build

man: user ## write the manual pages into build/man/
	@$(BUILD)/ssid --man build/man && $(BUILD)/ssictl man build/man && ls build/man

vm: ## build the disk image and the initramfs that the VMs boot from
	@vm/programs build release 'agent switch' --package unum-vm
	@vm/image build/agent >/dev/null

check: lint host-test ## check formatting, lints, licences and kernel symbols, and run the host tests

lint: ebpf ## the same as check, without the tests
	@vm/kmod --all --strict
	@vm/kmod --bench --strict
	@echo "unum: formats" >&2
	@$(CARGO) fmt --all --check
	@$(CARGO) fmt --check --manifest-path fuzz/Cargo.toml
	@vm/rust rustfmt --check --edition 2021 kmod/src/ssi_main.rs
	@vm/rust rustfmt --check --edition 2024 daemon/stub/stub.rs daemon/src/migration/state/*.rs ebpf/src/main.rs
	@.ci/lint
	@$(CARGO) metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null
	@echo "unum: lints" >&2
	@$(CARGO) clippy --quiet --workspace --all-targets --all-features --locked -- -D warnings
	@vm/dependencies save
	@.ci/clippy
	@echo "unum: licences and bans" >&2
	@vm/cargo-deny --log-level error check --hide-inclusion-graph licenses bans sources

# The tests of whole daemons mostly wait for timeouts, so at least four run at a time.
host-test: ebpf ## run the tests that need no VM
	@echo "unum: host tests" >&2
	@tests/private-parts
	@tests/native
	@vm/rust env PROPTEST_RNG_SEED=$${PROPTEST_RNG_SEED:-1} RUST_TEST_THREADS=$${RUST_TEST_THREADS:-$$(($$(nproc) > 4 ? $$(nproc) : 4))} \
		cargo test --quiet --workspace --locked
	@vm/dependencies save

TESTS_IN = $$(grep -hv '^[[:punct:]]' $(1))

quick: all vm ## run the most telling tests in VMs: five minutes
	@tests/run $(call TESTS_IN,tests/quick)

test: all vm host-test ## run the host tests, and a share of those in VMs that changes with each commit
	@tests/run --turn

test-promises: all vm ## run a short test of each promise of the README
	@packaging/build --quick
	@vm/image build/agent --everyday >/dev/null
	@tests/run --list $(call TESTS_IN,tests/promises)
	@$(MAKE) -j2 promises-tour promises-others

# The machines of the tour often wait, so the other clusters run beside them.
promises-tour:
	@CLUSTER= tests/run $$(grep ^tour- tests/promises)

promises-others:
	@CLUSTER= tests/run $$(grep -v -e '^[[:punct:]]' -e ^tour- tests/promises)

test-all: test-deb vm host-test ## run all tests; with FOR=30m, those in VMs that have not passed yet, for so long
	@tests/repository
	@tests/dkms
	@tests/native --build
	@$(MAKE) BENCH=1 all
	@tests/run $(if $(FOR),--resume --for $(FOR))

# The default numbers of seeds and rounds take a few hours each.
soak-vm soak-twins: export UNUM_TCG_THREAD ?= multi
soak: soak-sim soak-vm soak-twins ## run all simulations, all rounds in VMs, and twins: about a day

soak-twins: all vm ## run TWINS (5000) new random programs with and without moves, and compare their answers
	@TWINS=$(or $(TWINS),5000) TWINS_FROM=$$(date +%s)000 tests/run '*twins-new'

soak-sim: ## simulate SEEDS (10000) clusters with random failures, and LINEAR_SEEDS (500) with 10,000 critical sections
	@STORM_SEEDS=$(or $(SEEDS),10000) LINEAR_SEEDS=$(or $(LINEAR_SEEDS),500) LINEAR_SECTIONS=10000 \
		RUSTFLAGS='--cfg tokio_unstable -C target-feature=+crt-static' \
		CARGO_PROFILE_TEST_OPT_LEVEL=2 CARGO_TARGET_DIR=target/soak \
		vm/rust cargo test -p unum-raft --locked --lib -- --include-ignored --nocapture storm linear

soak-vm: all vm ## in VMs, let nodes of each role fail, drain nodes, and move programs: ROUNDS (50) of each test
	@ROUNDS=$(or $(ROUNDS),50) tests/run 'long-*' 'rounds-*' '*protect-rounds'

fuzz: ## fuzz the parsers of external input, each target for FUZZ_SECONDS (600)
	@fuzz/run $(TARGETS)

bench: test-deb vm ## measure the table of Documentation/figures.md, and write it there: about two hours
	@tests/bench --record

# The programs that conduct the demos are built beside the rest.
PREPARE_DEMO := vm/prepare '$(CARGO) build --quiet --locked --package ssi-tests'

demo: ## show a login and a tmux that outlive reboots, and programs that move between three nodes
	@$(PREPARE_DEMO)
	@tests/demo

demo-memory: ## show two programs on two nodes that count in one variable
	@$(PREPARE_DEMO)
	@tests/demo-memory

# Rust files that cargo does not know are formatted from the root file of their crate.
fmt: ## format all Rust code
	@$(CARGO) fmt --all
	@$(CARGO) fmt --manifest-path fuzz/Cargo.toml
	@vm/rust rustfmt --edition 2021 kmod/src/ssi_main.rs
	@vm/rust rustfmt --edition 2024 daemon/stub/stub.rs daemon/src/migration/state/*.rs ebpf/src/main.rs

clean: ## remove what was built in the tree, but keep the cache
	@rm -rf build target

.PHONY: help all kmod ebpf user programs helpers deb deb-tools deb-programs repo test-deb man vm check host-test quick test test-promises promises-tour promises-others test-all soak soak-twins soak-sim soak-vm fuzz bench demo demo-memory fmt clean
