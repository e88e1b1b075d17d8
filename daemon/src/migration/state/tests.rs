// SPDX-License-Identifier: MIT OR Apache-2.0

//! Plans the examples of all kinds for all ways of moving, and compares the result with the table of the manual.

use std::fmt::Write;

use super::*;
use crate::migration::intent::Medium;
use crate::migration::plan::Fate;

const WAYS: [(&str, Intent); 7] = [
    ("migrate", Intent::MIGRATE),
    ("balance", Intent::BALANCE),
    ("drain", Intent::DRAIN),
    ("suspend", Intent::SUSPEND),
    ("protect", Intent::CHECKPOINT),
    ("park", Intent::PARK),
    ("edge", Intent::EDGE),
];

/// The table, and the kind whose rows are being added.
pub(crate) struct Examples {
    text: String,
    kind: &'static str,
}

impl Examples {
    /// Adds the worst fate of an example in each way. `survey` returns what the kind would find, and may change the target.
    pub(super) fn row<S: State + 'static>(
        &mut self,
        what: &str,
        survey: impl Fn(Intent, &mut Target) -> S,
    ) {
        let fates = WAYS.map(|(_, intent)| {
            let mut target = Target {
                node: NodeId::new(2).unwrap(),
                answer: Prepared::default(),
                fit: Fit::default(),
                processors: None,
                carried: None,
                forecast: Some(Forecast::default()),
            };
            let state: Box<dyn State> = Box::new(survey(intent, &mut target));
            match Inventory([(0, state)].into())
                .plan(intent, (intent.to == Medium::Node).then_some(&target))
            {
                Ok(plan) => plan
                    .items
                    .iter()
                    .map(|item| item.fate)
                    .max()
                    .map_or("–", Fate::name),
                Err(_) => "refused",
            }
        });
        writeln!(
            self.text,
            "| `{}` | {what} | {} |",
            self.kind,
            fates.join(" | ")
        )
        .unwrap();
    }
}

#[test]
fn the_manual_has_the_table_of_fates() {
    let mut table = Examples {
        text: format!(
            "| kind | example | {} |\n{}|\n",
            WAYS.map(|way| way.0).join(" | "),
            "|---".repeat(2 + WAYS.len())
        ),
        kind: "",
    };
    for kind in KINDS {
        table.kind = kind.name;
        (kind.examples)(&mut table);
    }
    let page = std::fs::read_to_string("../Documentation/reference/plan.md").unwrap();
    assert!(
        page.contains(&format!("{}\n", table.text)),
        "plan.md should have this table:\n{}",
        table.text
    );
}
