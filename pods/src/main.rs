// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl`, `ssid` and systemd run this program.

fn main() -> std::process::ExitCode {
    ssi_pods::main()
}
