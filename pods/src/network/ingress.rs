// SPDX-License-Identifier: MIT OR Apache-2.0

//! The rules of Ingresses in the words of haproxy.

use crate::manifest::ingress::{Match, Rule};
use crate::state::World;

/// Each rule with the number of its backend. That is above the port of the frontend.
pub fn numbered(rules: &[Rule]) -> impl Iterator<Item = (u16, &Rule)> {
    (1000..).zip(rules)
}

/// The end of the section that has the port, and the backends for requests that reach no Service.
pub fn choices(world: &World, rules: &[Rule]) -> String {
    // A server may resolve "..", and so show a path that no rule has. After a bad escape, `url_dec` matches nothing.
    let mut text = String::from(
        "    http-request deny deny_status 400 if !{ path,url_dec -m found } || { path,url_dec,concat(/) -m sub /../ }
    http-request del-header x-forwarded-for
    http-request del-header forwarded
    http-request set-header x-forwarded-proto http
    http-request set-header x-forwarded-host %[req.hdr(host)]
    http-request set-var(txn.host) req.hdr(host),field(1,:),lower\n",
    );
    for (number, rule) in numbered(rules) {
        let host = match rule.host.strip_prefix("*.") {
            Some(rest) => format!("{{ var(txn.host),field(2,.,0) -m str {rest} }}"),
            None if rule.host.is_empty() => String::new(),
            None => format!("{{ var(txn.host) -m str {} }}", rule.host),
        };
        let path = match rule.how {
            Match::Exact => format!("{{ path -m str {} }}", rule.path),
            Match::Prefix => format!("{{ path,concat(/) -m beg {} }}", rule.path),
            Match::Rest => "TRUE".into(),
        };
        let backend = world
            .target(rule)
            .map_or("absent".into(), |_| number.to_string());
        text += &format!("    use_backend {backend} if {host} {path}\n");
    }
    text + "    default_backend unknown
backend unknown
    mode http
    http-request deny deny_status 404
backend absent
    mode http\n"
}

#[test]
fn a_path_that_cannot_be_decoded_is_denied() {
    assert!(choices(&World::default(), &[]).contains("400 if !{ path,url_dec -m found } ||"));
}
