// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for capabilities, the access list and exports.

use unum_api::access::{
    CapabilitiesReply, CheckAccessParameters, CheckAccessReply, CreateCapabilityParameters,
    CreateCapabilityReply, MAX_TOKEN_BYTES, PresentParameters, RevokeCapabilityParameters,
    RulesReply, SetRulesParameters, check_rights,
};
use unum_api::bindings::{ExportsReply, SetExportParameters};
use unum_api::failure::Failure;

use super::Caller;
use super::permission::{is_reserved, verdict};
use crate::access::{bad, capabilities, exports, rules};
use crate::placement::About;
use crate::transport::messages::access::SetExport;

impl Caller {
    /// The token is checked at each use.
    pub(crate) fn present(&mut self, p: PresentParameters) -> Result<(), Failure> {
        if self.presented.is_some() || self.lock_session.is_open() {
            return Err(bad("this connection has a token or a session already"));
        }
        if p.token.len() > MAX_TOKEN_BYTES {
            return Err(capabilities::invalid("it is too long"));
        }
        self.presented = Some(p);
        Ok(())
    }

    pub(crate) async fn create_capability(
        &self,
        p: CreateCapabilityParameters,
    ) -> Result<CreateCapabilityReply, Failure> {
        let made = self.issue(p).await;
        let subject = made
            .as_ref()
            .map(|made| &made.capability)
            .map(|c| format!("{} {} {}", c.id, c.rights.join(","), c.object));
        self.done("CreateCapability", &subject.unwrap_or_default(), made)
    }

    async fn issue(
        &self,
        mut p: CreateCapabilityParameters,
    ) -> Result<CreateCapabilityReply, Failure> {
        if self.presented.is_some() {
            return Err(bad("a token can only be narrowed"));
        }
        check_rights(&p.object, &p.rights).map_err(bad)?;
        p.rights.sort();
        p.rights.dedup();
        let (cluster, mut birth) = (self.lifecycle.cluster()?, None);
        if let Some(pid) = p.object.strip_prefix("pid:") {
            let pid: u32 = pid.parse().map_err(|_| bad("a PID is a number"))?;
            birth = Some(
                cluster
                    .placement
                    .reach(About::new(pid, self.user, false), Some(0))
                    .await?
                    .birth,
            );
            p.object = format!("pid:{pid}");
        } else if let Some(name) = p.object.strip_prefix("port:") {
            p.object = format!("port:{}", self.with_owner(name).await?);
        } else if !p.object.contains('*') {
            for right in &p.rights {
                if is_reserved(&(right.clone(), p.object.clone())) {
                    return Err(bad("that value belongs to Unum itself"));
                }
                self.permit(&[right], &p.object).await?;
            }
        }
        capabilities::issue(&cluster.node, self.user, p, birth).await
    }

    pub(crate) async fn capabilities(&self) -> Result<CapabilitiesReply, Failure> {
        if self.presented.is_some() {
            let issued = self.judge(Vec::new()).await?.issued;
            return Ok(CapabilitiesReply {
                capabilities: Vec::from_iter(issued.map(|one| one.capability)),
            });
        }
        let all = capabilities::all(&*self.read_state().await?)
            .into_iter()
            .map(|one| one.capability);
        Ok(CapabilitiesReply {
            capabilities: all
                .filter(|one| self.user.is_admin || one.uid == self.user.uid)
                .collect(),
        })
    }

    pub(crate) async fn revoke_capability(
        &self,
        p: RevokeCapabilityParameters,
    ) -> Result<(), Failure> {
        let revoked = capabilities::revoke(&self.lifecycle.cluster()?.node, self.user, p.id).await;
        self.done("RevokeCapability", &p.id.to_string(), revoked)
    }

    pub(crate) async fn rules(&self) -> Result<RulesReply, Failure> {
        Ok(RulesReply {
            rules: rules::all(&*self.read_state().await?)?,
        })
    }

    pub(crate) async fn set_rules(&self, p: SetRulesParameters) -> Result<RulesReply, Failure> {
        let verb = p
            .allow
            .map_or("remove", |allow| if allow { "allow" } else { "deny" });
        let subject = format!("{verb} {} {} on {}", p.who, p.actions.join(","), p.on);
        self.govern("SetRules", &subject, async {
            rules::set(&self.lifecycle.cluster()?.node, p).await
        })
        .await?;
        self.rules().await
    }

    pub(crate) async fn check_access(
        &self,
        p: CheckAccessParameters,
    ) -> Result<CheckAccessReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let object = rules::object(&cluster.node, &p.action, &p.object)?;
        object
            .strip_prefix("node:")
            .map(|name| cluster.node.find(name))
            .transpose()?;
        let wish = (p.action, object);
        let (user, own) = match p.uid {
            Some(uid) => (rules::user(uid).await?, None),
            None => self
                .judge(vec![wish.clone()])
                .await
                .map(|mut judged| (judged.user, judged.verdicts.pop()))?,
        };
        let rule = rules::deciding(
            &*self.read_state().await?,
            user,
            std::slice::from_ref(&wish),
        )
        .await?
        .pop()
        .flatten();
        let verdict = own
            .unwrap_or(Ok(()))
            .and(verdict(user, &wish, rule.as_ref()));
        let rule = rule.filter(|rule| rule.allow == verdict.is_ok());
        let because = match (&rule, &verdict) {
            (Some(rule), _) => format!("the rule is: {rule}"),
            (None, Err(refused)) => format!("no rule decides: {refused}"),
            (None, Ok(())) if user.is_admin => "no rule binds an administrator".into(),
            (None, Ok(())) => "no rule decides, and that is the default".into(),
        };
        Ok(CheckAccessReply {
            allowed: verdict.is_ok(),
            rule,
            because,
        })
    }

    pub(crate) async fn exports(&self) -> Result<ExportsReply, Failure> {
        Ok(ExportsReply {
            exports: exports::all(
                &self
                    .read_state()
                    .await?
                    .seen_from(self.lifecycle.cluster()?.node.own()),
            )?,
        })
    }

    pub(crate) async fn set_export(&self, p: SetExportParameters) -> Result<(), Failure> {
        let (action, subject) = (
            if p.read_only.is_some() {
                "Export"
            } else {
                "Unexport"
            },
            format!("{}:{}", p.node, p.path),
        );
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            exports::set(
                &cluster.node,
                cluster.node.find(&p.node)?,
                SetExport {
                    path: p.path,
                    read_only: p.read_only,
                },
            )
            .await
        };
        self.govern(action, &subject, work).await
    }
}
