# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
#
# Runs functions of a script as tests, and gives them the directory $scratch. Source it after vm/lib/common.sh.

scratch=$(mktemp -d -p "$UNUM_CACHE")
trap 'rm -rf "$scratch"' EXIT

# fails TEXT COMMAND... - the command must fail, and say this.
fails() {
    if "${@:2}" &>"$scratch/said"; then die "this has not failed: ${*:2}"; fi
    grep -F "$1" "$scratch/said" || die "it does not say \"$1\": $(<"$scratch/said")"
}

finish() {
    local status=$?
    if [ $status != 0 ]; then tail -n 40 "$scratch/log" && echo "FAIL  $test_name"; fi >&3
    rm -rf "$scratch"
}

# run_steps PREFIX NAME... - calls test_NAME for each name. Each continues with what the previous one has left.
run_steps() {
    local name
    exec 3>&1
    set -E
    trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
    trap finish EXIT
    for name in "${@:2}"; do
        test_name=$1-${name//_/-}
        "test_$name" &>"$scratch/log" </dev/null
        echo "ok    $test_name"
    done
}
