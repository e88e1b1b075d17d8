# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=bash
set -e
note=$SRANDOM notes=notes
[ "$1" != mktemp ] || notes=$(mktemp)
for step in {1..9}; do
    until [ -e "ask$step" ]; do sleep 12; done
    echo "$note" >>"$notes"
    # In a sandbox, the last two words show that it still holds.
    echo "$(grep -c "$note" "$notes"): $note $$ $([ -w .. ] && echo free || echo confined) $(grep NoNewPrivs /proc/self/status)"
done
