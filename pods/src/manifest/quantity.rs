// SPDX-License-Identifier: MIT OR Apache-2.0

//! Amounts such as `250m` and `1.5Gi`.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::Add;

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{Checked, Fault};

/// More than any machine has. Sums of it do not overflow.
const MOST: u64 = 1 << 48;

/// So many times the amount, rounded up.
pub(super) fn parse(text: &str, times: u128) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, unit) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(text.len()),
    );
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let place = |units: &[&str], first: i32| {
        (first..)
            .zip(units)
            .find(|known| *known.1 == unit)
            .map(|known| known.0)
    };
    let (twos, tens) = match (
        place(&["Ki", "Mi", "Gi", "Ti"], 1),
        place(&["n", "u", "m", "", "k", "M", "G", "T"], -3),
    ) {
        (Some(place), _) => (10 * place, 0),
        (_, Some(place)) => (0, 3 * place),
        _ => (0, unit.strip_prefix(['e', 'E'])?.parse().ok()?),
    };
    let tens = tens.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let digits = format!("{whole}{fraction}")
        .parse::<u128>()
        .ok()?
        .checked_mul(times << twos)?;
    let power = 10_u128.checked_pow(tens.unsigned_abs())?;
    u64::try_from(if tens < 0 {
        digits.div_ceil(power)
    } else {
        digits.checked_mul(power)?
    })
    .ok()
    .filter(|all| *all <= MOST)
}

/// Of an `emptyDir`; 0 if it has none.
pub fn size_limit(volume: &Volume) -> Checked<u64> {
    let said = volume
        .empty_dir
        .as_ref()
        .and_then(|it| it.size_limit.as_ref());
    said.map_or(Some(0), |text| parse(&text.0, 1))
        .ok_or_else(|| Fault::at("emptyDir.sizeLimit", "is no amount such as 512Mi or 2G"))
}

/// 0 where nothing is said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub millicpus: u64,
    pub bytes: u64,
    pub disk_bytes: u64,
}

impl Amount {
    fn of(said: Option<&BTreeMap<String, Quantity>>, path: &str, otherwise: Self) -> Checked<Self> {
        let one = |name: &str, times, otherwise, example: &str| match said
            .and_then(|all| all.get(name))
        {
            Some(text) => parse(&text.0, times).ok_or_else(|| {
                Fault::at(
                    format!("resources.{path}.{name}"),
                    format!("{:.40} is no amount such as {example}", text.0),
                )
            }),
            None => Ok(otherwise),
        };
        Ok(Self {
            millicpus: one("cpu", 1000, otherwise.millicpus, "2 or 500m")?,
            bytes: one("memory", 1, otherwise.bytes, "512Mi or 2G")?,
            disk_bytes: one("ephemeral-storage", 1, otherwise.disk_bytes, "512Mi or 2G")?,
        })
    }

    pub fn limit(container: &Container) -> Checked<Self> {
        Self::of(
            container
                .resources
                .as_ref()
                .and_then(|all| all.limits.as_ref()),
            "limits",
            Self::default(),
        )
    }

    pub fn request(container: &Container) -> Checked<Self> {
        Self::of(
            container
                .resources
                .as_ref()
                .and_then(|all| all.requests.as_ref()),
            "requests",
            Self::limit(container)?,
        )
    }

    /// What a pod requests. Its init containers run one after the other.
    pub fn of_pod(pod: &PodSpec) -> Self {
        let larger = |a: Self, b: Self| Self {
            millicpus: a.millicpus.max(b.millicpus),
            bytes: a.bytes.max(b.bytes),
            disk_bytes: a.disk_bytes.max(b.disk_bytes),
        };
        pod.init_containers
            .iter()
            .flatten()
            .flat_map(Self::request)
            .fold(pod.containers.iter().flat_map(Self::request).sum(), larger)
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            millicpus: self.millicpus + other.millicpus,
            bytes: self.bytes + other.bytes,
            disk_bytes: self.disk_bytes + other.disk_bytes,
        }
    }
}

impl Sum for Amount {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn amounts_mean_what_they_do_in_kubernetes() {
        for (text, bytes) in [
            ("512Mi", 512 << 20),
            ("1.5Gi", 3 << 29),
            ("129e6", 129_000_000),
            ("129M", 129_000_000),
            ("400m", 1),
            ("0", 0),
        ] {
            assert_eq!(parse(text, 1), Some(bytes), "{text}");
        }
        assert_eq!(
            [".5", "250m", "2"].map(|text| parse(text, 1000)),
            [500, 250, 2000].map(Some)
        );
        for text in [
            "",
            "Mi",
            "512MB",
            "-1",
            "1.2.3",
            "1e99",
            "1 Gi",
            "1K",
            "1e-2147483648",
        ] {
            assert_eq!(parse(text, 1), None, "{text}");
        }
    }
}
