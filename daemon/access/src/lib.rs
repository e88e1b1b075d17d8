// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tokens and rules as programs of Biscuit. Each wish becomes the facts `operation`, `resource` and `time`. A token has only checks of
//! these, and a rule is a policy. Texts enter as parameters.
#![forbid(unsafe_code)]

pub mod fuzzing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use biscuit_auth::builder::{Term, string};
use biscuit_auth::error::{Logic, Token};
use biscuit_auth::macros::{check, fact, policy};
use biscuit_auth::{
    AuthorizerBuilder, AuthorizerLimits, Biscuit, BlockBuilder, KeyPair, PublicKey,
    UnverifiedBiscuit,
};
use unum_api::access::engine::{Answer, Limits, Question, Wish};
use unum_api::access::{MAX_TOKEN_BYTES, Rule};

/// The errors of the library may quote the token.
const DAMAGED: &str = "it is damaged";

/// What a name must begin and end with, and its least and greatest length.
fn shape(pattern: &str) -> (&str, &str, i64, i64) {
    let length = i64::try_from(pattern.len()).unwrap_or(i64::MAX);
    pattern
        .split_once('*')
        .map_or((pattern, "", length, length), |(head, tail)| {
            (head, tail, length - 1, i64::MAX)
        })
}

fn block(limits: &Limits) -> Result<BlockBuilder, Token> {
    let object = limits.object.as_deref().map(|object| match shape(object) {
        _ if !object.contains('*') => check!("check if resource({object})"),
        (head, "", ..) => check!("check if resource($r), $r.starts_with({head})"),
        (head, tail, least, _) => check!("check if resource($r), $r.starts_with({head}), $r.ends_with({tail}), $r.length() >= {least}"),
    });
    let rights: BTreeSet<Term> = limits.rights.iter().map(|right| string(right)).collect();
    let rights =
        (!rights.is_empty()).then(|| check!("check if operation($o), {rights}.contains($o)"));
    let end = limits
        .expires_ms
        .map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
    let end = end.map(|end| check!("check if time($t), $t <= {end}"));
    [object, rights, end]
        .into_iter()
        .flatten()
        .try_fold(BlockBuilder::new(), BlockBuilder::check)
}

fn facts((right, object): &Wish) -> Result<AuthorizerBuilder, Token> {
    let (right, object) = (right.as_str(), object.as_str());
    // The default of a millisecond would refuse on a busy machine. The process has a limit of CPU time.
    let limits = AuthorizerLimits {
        max_time: Duration::from_secs(60),
        ..AuthorizerLimits::default()
    };
    AuthorizerBuilder::new()
        .set_limits(limits)
        .time()
        .fact(fact!("operation({right})"))?
        .fact(fact!("resource({object})"))
}

fn grants(token: &Biscuit, wish: &Wish) -> Result<usize, Token> {
    facts(wish)?
        .policy(policy!("allow if true"))?
        .build(token)?
        .authorize()
}

/// The index of the first of these rules that fits.
fn first(rules: &[(usize, &Rule)], wish: &Wish) -> Result<Option<usize>, Token> {
    let mut all = facts(wish)?;
    for (_, rule) in rules {
        let (action, (head, tail, least, most)) = (rule.action.as_str(), shape(&rule.on));
        all = all.policy(policy!(
            "allow if operation({action}), resource($r), $r.starts_with({head}), $r.ends_with({tail}), $r.length() >= {least}, $r.length() <= {most}"
        ))?;
    }
    match all.build_unauthenticated()?.authorize() {
        Ok(index) => Ok(Some(rules[index].0)),
        Err(Token::FailedLogic(Logic::NoMatchingPolicy { .. })) => Ok(None),
        Err(e) => Err(e),
    }
}

fn parse(text: &str) -> Result<(u32, UnverifiedBiscuit), &'static str> {
    let token = UnverifiedBiscuit::from_base64(text.trim()).map_err(|_| DAMAGED)?;
    Ok((token.root_key_id().ok_or("it is not one of Unum")?, token))
}

/// Answers a question.
///
/// # Errors
/// What is wrong with the token.
pub fn answer(question: Question) -> Result<Answer, String> {
    let none = Answer::default();
    match question {
        Question::Issue(id, limits) => {
            let key = KeyPair::new();
            let make = || {
                Biscuit::builder()
                    .root_key_id(id)
                    .merge(block(&limits)?)
                    .build(&key)?
                    .to_base64()
            };
            Ok(Answer {
                id,
                text: make().map_err(|e| e.to_string())?,
                key: key.public().to_string(),
                ..none
            })
        }
        Question::Narrow(text, limits) => {
            let (id, token) = parse(&text)?;
            let make = || token.append(block(&limits)?)?.to_base64();
            let text = make()
                .ok()
                .filter(|text| text.len() <= MAX_TOKEN_BYTES)
                .ok_or("it is sealed, or would become too long")?;
            Ok(Answer { id, text, ..none })
        }
        Question::Show(text) => {
            let (id, token) = parse(&text)?;
            let text: Result<_, _> = (0..token.block_count())
                .map(|k| token.print_block_source(k))
                .collect();
            Ok(Answer {
                id,
                text: text.map_err(|_| DAMAGED)?,
                ..none
            })
        }
        Question::Token(text, keys, wishes) => {
            let (id, _) = parse(&text)?;
            let key = keys
                .iter()
                .find(|one| one.0 == id)
                .and_then(|one| one.1.parse::<PublicKey>().ok());
            let key = key.ok_or("it was revoked, has expired, or is of another cluster")?;
            let token = Biscuit::from_base64(text.trim(), key).map_err(|_| DAMAGED)?;
            Ok(Answer {
                id,
                verdicts: wishes
                    .iter()
                    .map(|wish| grants(&token, wish).ok())
                    .collect(),
                ..none
            })
        }
        Question::Rules(rules, who, wishes) => {
            let his = Vec::from_iter(
                rules
                    .iter()
                    .enumerate()
                    .filter(|one| who.contains(&one.1.who)),
            );
            let verdicts: Result<_, _> = wishes.iter().map(|wish| first(&his, wish)).collect();
            Ok(Answer {
                verdicts: verdicts.map_err(|e| e.to_string())?,
                ..none
            })
        }
    }
}
