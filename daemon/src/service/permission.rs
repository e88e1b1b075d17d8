// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a caller may do with a process, lock, value or port. With a token he acts as its issuer, as far as it allows. Then the
//! access list decides, and without a rule the name of the object. Who owns a process is checked where it runs.

use unum_api::access::engine::Wish;
use unum_api::access::{DENIED, READ, Rule};
use unum_api::failure::Failure;

use super::Caller;
use crate::access::capabilities::{self, Issued};
use crate::access::rules;
use crate::base::user::User;
use crate::placement::About;

/// The values of Unum itself. Who can write them can give himself every right.
const OWN_VALUES: &str = "kv:unum/";

pub(super) struct Judged {
    /// For whom the caller acts.
    pub user: User,
    pub issued: Option<Issued>,
    pub verdicts: Vec<Result<(), Failure>>,
}

/// Names and hashes of stored files are private, and so are Secrets, capabilities and the keys of sites. The reports of volumes have
/// the quotas of all users, and names of their files.
fn is_private(name: &str) -> bool {
    name.starts_with(crate::store::entries::PREFIX)
        || name.starts_with(capabilities::PREFIX)
        || name.starts_with(crate::membership::sites::PREFIX)
        || name.starts_with(unum_volume::REPORTS)
        || crate::pods::is_secret(name)
}

/// What neither a rule nor a token can give.
pub(super) fn is_reserved((right, object): &Wish) -> bool {
    object.starts_with(OWN_VALUES)
        && (right != READ || object.strip_prefix("kv:").is_some_and(is_private))
}

pub(super) fn verdict(user: User, wish: &Wish, rule: Option<&Rule>) -> Result<(), Failure> {
    let own = format!("u{}/", user.uid);
    match (rule, wish.1.split_once(':')) {
        _ if user.is_admin => Ok(()),
        _ if is_reserved(wish) => Err(Failure::NotAdministrator),
        (Some(rule), _) if rule.allow => Ok(()),
        (Some(rule), _) => Err(rules::denied(rule)),
        (None, Some(("lock", name))) if !name.starts_with(&own) => Err(Failure::declined(
            "not-your-lock",
            format!("your locks have names that begin with {own}"),
        )),
        (None, Some(("kv", _))) if wish.0 != READ => Err(Failure::NotAdministrator),
        (None, None) if wish.1 == "events" => Err(Failure::NotAdministrator),
        (None, _) => Ok(()),
    }
}

impl Caller {
    pub(super) async fn judge(&self, wishes: Vec<Wish>) -> Result<Judged, Failure> {
        let cluster = self.lifecycle.cluster();
        let (issued, user, granted) = match &self.presented {
            Some(p) => {
                let (issued, user, granted) = capabilities::verify(
                    &cluster.clone()?.node,
                    self.user.uid,
                    p.token.clone(),
                    wishes.clone(),
                )
                .await?;
                (Some(issued), user, granted)
            }
            None => (None, self.user, Vec::new()),
        };
        // A user sees the locks that he may take. No rule is about other objects than these.
        let ruled = |(right, object): &Wish| match object.split_once(':') {
            Some(("lock", _)) => ("lock".to_owned(), object.clone()),
            Some(("kv", _)) => (right.clone(), object.clone()),
            _ => Wish::default(),
        };
        let deciding = match cluster {
            Ok(cluster) => {
                rules::deciding(
                    &cluster.node.membership()?.state(),
                    user,
                    &Vec::from_iter(wishes.iter().map(ruled)),
                )
                .await?
            }
            Err(_) => Vec::new(),
        };
        let one = |(k, wish): (usize, &Wish)| {
            if issued.is_some() && (granted.get(k) != Some(&true) || is_reserved(wish)) {
                return Err(Failure::declined(
                    DENIED,
                    format!(
                        "the token does not give the right {} for {}, or no longer",
                        wish.0, wish.1
                    ),
                ));
            }
            verdict(user, wish, deciding.get(k).and_then(Option::as_ref))
        };
        let verdicts = wishes.iter().enumerate().map(one).collect();
        Ok(Judged {
            user,
            issued,
            verdicts,
        })
    }

    /// Refuses unless the caller has one of these rights. Records what is changed with a token, and what it is refused.
    pub(super) async fn permit(&self, rights: &[&str], object: &str) -> Result<Judged, Failure> {
        let judged = self
            .judge(
                rights
                    .iter()
                    .map(|right| ((*right).to_owned(), object.to_owned()))
                    .collect(),
            )
            .await;
        let issued = judged
            .as_ref()
            .ok()
            .and_then(|judged| judged.issued.as_ref());
        let by =
            issued.map(|one| format!(" with {} of user {}", one.capability.id, one.capability.uid));
        let result = judged.and_then(|judged| {
            let best = judged.verdicts.iter().cloned().reduce(Result::or);
            best.unwrap_or(Err(Failure::NotAdministrator))
                .map(|()| judged)
        });
        if self.presented.is_none() || rights.contains(&READ) {
            return result;
        }
        self.done(
            "UseCapability",
            &format!(
                "{} {object:.150}{}",
                rights.join(","),
                by.unwrap_or_default()
            ),
            result,
        )
    }

    pub(super) async fn about(
        &self,
        rights: &[&str],
        pid: u32,
        leave_children: Option<bool>,
    ) -> Result<About, Failure> {
        let Judged { user, issued, .. } = self.permit(rights, &format!("pid:{pid}")).await?;
        Ok(About {
            birth: issued.and_then(|one| one.birth),
            ..About::new(pid, user, leave_children.unwrap_or(false))
        })
    }

    /// Leaves out what the caller may not see.
    pub(super) async fn visible<T>(
        &self,
        all: Vec<T>,
        object: impl Fn(&T) -> String,
    ) -> Result<Vec<T>, Failure> {
        let wishes = all
            .iter()
            .map(|one| (READ.to_owned(), object(one)))
            .collect();
        let verdicts = self.judge(wishes).await?.verdicts;
        Ok(all
            .into_iter()
            .zip(verdicts)
            .filter(|one| one.1.is_ok())
            .map(|one| one.0)
            .collect())
    }

    pub(super) fn is_remote(&self) -> bool {
        self.presented
            .as_ref()
            .is_some_and(|p| p.remote == Some(true))
    }

    /// Whether the caller may see what each user of a node can.
    pub(super) async fn may_look(&self) -> Result<(), Failure> {
        match self.is_remote() {
            true => self.permit(&[READ], "cluster").await.map(drop),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_rule_opens_the_values_of_unum() {
        let rule = Rule {
            allow: true,
            who: "*".into(),
            action: "write".into(),
            on: "kv:*".into(),
        };
        let may = |right: &str, object: &str, rule| {
            verdict(
                User {
                    uid: 1000,
                    is_admin: false,
                },
                &(right.into(), object.into()),
                rule,
            )
            .is_ok()
        };
        assert!(may("write", "kv:a", Some(&rule)) && !may("write", "kv:a", None));
        assert!(
            !may("write", "kv:unum/access/rules", Some(&rule))
                && may(READ, "kv:unum/access/rules", None)
        );
        assert!(!may(READ, "kv:unum/capabilities/0", Some(&rule)));
        assert!(!may(READ, "kv:unum/volume-reports/home/1", Some(&rule)));
        assert!(may("lock", "lock:u1000/a", None) && !may("lock", "lock:u10001/a", None));
    }
}
