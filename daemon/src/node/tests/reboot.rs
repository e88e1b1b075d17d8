// SPDX-License-Identifier: MIT OR Apache-2.0

//! Requests to reboot the cluster. These nodes cannot reboot the machine on which they run.

use unum_api::failure::Failure;
use unum_api::reboot::{RebootParameters, RebootReply, RebootReport};

use super::*;
use crate::base::user::User;
use crate::service::Caller;

fn ask(node: &Running, parameters: serde_json::Value) -> Result<RebootReply, varlink::Error> {
    node.call("Reboot", parameters)
}

fn status(node: &Running) -> RebootReport {
    node.call_once::<RebootReply>("RebootStatus")
        .unwrap()
        .reboot
}

#[test]
fn administrators_ask_on_one_node_and_all_nodes_know() {
    let (_machines, [a, b, c]) = formed();
    let user = Caller::new(
        Arc::clone(&a.lifecycle),
        User {
            uid: 1000,
            is_admin: false,
        },
    );
    Runtime::new().unwrap().block_on(async {
        for refused in [
            user.reboot(RebootParameters::default()).await,
            user.cancel_reboot().await,
        ] {
            assert!(matches!(refused, Err(Failure::NotAdministrator)));
        }
        assert_eq!(user.reboot_status().await.unwrap().reboot.state, "none");
    });
    for bad in [
        json!({ "window": "soon" }),
        json!({ "window": "off", "dry_run": true }),
        json!({ "accept": "all" }),
        json!({ "timeout_s": 0 }),
        json!({ "services": ["../x"] }),
    ] {
        assert_eq!(reason(ask(&a, bad)), "bad-request");
    }
    assert_eq!(
        reason(b.call_once::<RebootReply>("CancelReboot")),
        "no-reboot"
    );

    wait_for("the cluster is whole", || {
        a.call_once::<StatusReply>("Status")
            .unwrap()
            .problems
            .is_empty()
    });
    assert_eq!(
        reason(ask(&a, json!({ "services": ["mistyped"] }))),
        "no-service"
    );
    // The nodes look at the kernels of the machine that runs this test.
    let answer = ask(&a, json!({}));
    match crate::base::next_kernel::facts().obstacle {
        Some(_) => assert_eq!(reason(answer), "not-ready"),
        None => {
            answer.unwrap();
            wait_for("n2 refuses", || status(&a).state == "stopped");
            assert_eq!(
                status(&b).why.unwrap(),
                "n2 was not rebooted: it does not run systemd"
            );
        }
    }
    ask(&a, json!({ "window": "Sun 03:00-05:00" })).unwrap();
    assert_eq!(status(&b).window.unwrap(), "Sun 03:00-05:00");
    wait_for("the audit log has it", || {
        a.records().contains("window Sun 03:00-05:00")
    });
    ask(&b, json!({ "window": "off" })).unwrap();
    assert_eq!(status(&a).window, None);

    drop((a, c));
    assert!(!status(&b).confirmed);
}

#[test]
fn a_single_node_is_not_ready() {
    let machines = Machines::new(1);
    let a = machines.start(1);
    machines.found(&a, 1);
    assert_eq!(reason(ask(&a, json!({}))), "not-ready");
}
