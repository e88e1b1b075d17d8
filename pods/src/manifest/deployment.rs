// SPDX-License-Identifier: MIT OR Apache-2.0

//! Deployments.

use std::time::Duration;

use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::template::{self, Template};
use super::{Checked, Fault, affinity, demand, each, names, probe, typed};

const MAX_REPLICAS: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    Recreate,
    Rolling { surge: usize, unavailable: usize },
}

/// What a Deployment says beside its template.
#[derive(Clone, Debug)]
pub struct Deployment {
    pub replicas: usize,
    pub strategy: Strategy,
    pub min_ready: Duration,
    pub deadline: Duration,
    pub history: usize,
}

fn count(said: Option<i32>, otherwise: usize, path: &str) -> Checked<usize> {
    said.map_or(Ok(otherwise), usize::try_from)
        .map_err(|_| Fault::at(path, "must not be negative"))
}

/// In hundredths of a pod.
fn share(said: Option<&IntOrString>, replicas: usize, field: &str) -> Checked<usize> {
    let path = format!("spec.strategy.rollingUpdate.{field}");
    match said {
        None => Ok(25 * replicas),
        Some(IntOrString::Int(pods)) => Ok(100 * count(Some(*pods), 0, &path)?),
        Some(IntOrString::String(text)) => {
            let percent = text
                .strip_suffix('%')
                .and_then(|number| number.parse::<u16>().ok());
            percent
                .map(|percent| usize::from(percent) * replicas)
                .ok_or_else(|| Fault::at(path, "must be a number, or a percentage such as 25%"))
        }
    }
}

fn spec(body: &Value) -> Checked<apps::DeploymentSpec> {
    typed::<Option<_>>(&body["spec"])
        .map_err(|f| f.under("spec"))?
        .ok_or_else(|| Fault::at("spec", "is missing"))
}

impl Deployment {
    pub fn of(body: &Value) -> Checked<Self> {
        let spec = spec(body)?;
        let replicas = count(spec.replicas, 1, "spec.replicas")?;
        demand(
            replicas <= MAX_REPLICAS,
            "spec.replicas",
            format!("{replicas} replicas are too many: a Deployment has at most {MAX_REPLICAS}"),
        )?;
        let said = spec.strategy.unwrap_or_default();
        let strategy = if said.type_.as_deref() == Some("Recreate") {
            demand(
                said.rolling_update.is_none(),
                "spec.strategy.rollingUpdate",
                "does not go with the type Recreate",
            )?;
            Strategy::Recreate
        } else {
            let said = said.rolling_update.unwrap_or_default();
            let surge = share(said.max_surge.as_ref(), replicas.max(1), "maxSurge")?;
            let unavailable = share(
                said.max_unavailable.as_ref(),
                replicas.max(1),
                "maxUnavailable",
            )?;
            demand(
                surge + unavailable > 0,
                "spec.strategy.rollingUpdate",
                "maxSurge and maxUnavailable cannot both be 0",
            )?;
            Strategy::Rolling {
                surge: surge.div_ceil(100),
                unavailable: (unavailable / 100).max((surge == 0).into()),
            }
        };
        let time = |said, otherwise, path| {
            count(said, otherwise, path).map(|seconds| Duration::from_secs(seconds as u64))
        };
        Ok(Self {
            replicas,
            strategy,
            min_ready: time(spec.min_ready_seconds, 0, "spec.minReadySeconds")?,
            deadline: time(
                spec.progress_deadline_seconds,
                600,
                "spec.progressDeadlineSeconds",
            )?,
            history: count(spec.revision_history_limit, 10, "spec.revisionHistoryLimit")?,
        })
    }
}

pub fn template(body: &Value) -> Checked<Template> {
    Ok(typed::<Option<_>>(&body["spec"]["template"])?.unwrap_or_default())
}

pub(super) fn settle(body: &mut Value) -> Checked {
    Deployment::of(body)?;
    let (selector, mut template) = (spec(body)?.selector, template(body)?);
    template::settle(&mut template)
        .and_then(|()| probe::check(&template))
        .map_err(|f| f.under("spec.template"))?;
    let (labels, unmatched) = (
        template.labels(),
        "does not match the labels of the template",
    );
    demand(
        selector != Default::default(),
        "spec.selector",
        "is missing",
    )?;
    demand(
        names::matches(&selector.match_labels.unwrap_or_default(), labels),
        "spec.selector.matchLabels",
        unmatched,
    )?;
    each(
        "spec.selector.matchExpressions",
        &selector.match_expressions,
        |one| {
            demand(
                affinity::holds(&one.key, &one.operator, one.values.as_ref(), labels),
                "",
                unmatched,
            )
        },
    )?;
    template.put_into(body);
    Ok(())
}
