# SPDX-License-Identifier: MIT OR Apache-2.0
# shellcheck shell=sh
# Tells a user who logs in what the last reboot has cost him, and about earlier logins that were kept.
# Windows of tmux and screen are no logins.
case $- in
*i*)
    [ -n "${TMUX-}${STY-}" ] || timeout --foreground 5 sh -c 'ssictl reboot status --news; ssictl attach --list' 2>/dev/null || true
    ;;
esac
