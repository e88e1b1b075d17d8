# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=sh
# Tells a user who logs in about earlier logins that a drain has kept. Windows of tmux and screen are no logins.
case $- in
*i*) [ -n "${TMUX-}${STY-}" ] || timeout --foreground 5 ssictl attach --list 2>/dev/null || true ;;
esac
