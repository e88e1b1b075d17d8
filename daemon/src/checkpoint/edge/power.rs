// SPDX-License-Identifier: MIT OR Apache-2.0

//! The battery of an edge node, and logind's plans for it. Blocks.

use std::fs;

use std::path::Path;

use tokio::time::timeout;
use zbus::zvariant::{OwnedFd, OwnedValue};

use crate::base::command;
use crate::checkpoint::wait;
use crate::migration::{logins, user_scope};
use crate::this_node::ASK_IN;

/// By default logind waits five seconds.
const SETTING: (&str, &str) = (
    "/run/systemd/logind.conf.d/unum.conf",
    "[Login]\nInhibitDelayMaxSec=120\n",
);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Plan {
    Sleep,
    Shutdown,
}

pub(super) fn plan() -> Option<Plan> {
    let ask = async {
        let bus = user_scope::bus().await.ok()?;
        for (property, plan) in [
            ("PreparingForSleep", Plan::Sleep),
            ("PreparingForShutdown", Plan::Shutdown),
        ] {
            let answer = bus
                .call_method(
                    Some("org.freedesktop.login1"),
                    "/org/freedesktop/login1",
                    Some("org.freedesktop.DBus.Properties"),
                    "Get",
                    &("org.freedesktop.login1.Manager", property),
                )
                .await
                .ok()?;
            if bool::try_from(answer.body().deserialize::<OwnedValue>().ok()?).ok()? {
                return Some(plan);
            }
        }
        None
    };
    wait(async { timeout(ASK_IN, ask).await }).ok()?
}

fn is_on_battery() -> bool {
    fs::read_dir("/sys/class/power_supply")
        .into_iter()
        .flatten()
        .flatten()
        .any(|supply| {
            let is = |name, value| {
                fs::read_to_string(supply.path().join(name)).is_ok_and(|text| text.trim() == value)
            };
            // A mouse has a battery, too.
            is("status", "Discharging") && !is("scope", "Device")
        })
}

/// Why this machine takes no guests now.
pub(super) fn objection() -> Option<&'static str> {
    is_on_battery()
        .then_some("runs on battery")
        .or_else(|| plan().map(|_| "is about to sleep or shut down"))
}

/// Delays those plans until the result is dropped, or this daemon ends.
pub(super) fn inhibit() -> zbus::Result<OwnedFd> {
    let path = Path::new(SETTING.0);
    if !path.exists() {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, SETTING.1)?;
        command::output([
            "30",
            "sh",
            "-c",
            "systemctl reload systemd-logind || rm $0",
            SETTING.0,
        ])?;
    }
    wait(logins::call(
        "Inhibit",
        &("sleep:shutdown", "Unum", "Guests move to a server", "delay"),
    ))?
    .body()
    .deserialize()
}
