//! The results of one seed. Times are seconds since the start of its traffic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::guarantee::Guarantee;
use crate::fault_kind::FaultKind;
use crate::plan::SeedPlan;
use crate::scenario::Scenario;

/// The results of one seed. Field names are JSON keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SeedRecord {
    pub(crate) seed: u64,
    pub(crate) scenario: Option<Scenario>,
    pub(crate) seconds: f64,
    pub(crate) messages_per_second: u64,
    pub(crate) planted_bug: Option<String>,
    pub(crate) faults: Vec<InjectedFault>,
    pub(crate) tallies: BTreeMap<Guarantee, CheckTally>,
    /// The first violations.
    pub(crate) findings: Vec<GuaranteeViolation>,
    pub(crate) counts: BTreeMap<String, u64>,
    /// The time until a written message is *sent*. Excludes senders that went offline on purpose.
    pub(crate) sent: Vec<LatencySample>,
    /// From writing to being shown, if neither device had gone offline on purpose.
    pub(crate) shown: Vec<LatencySample>,
    /// Why the seed ended early.
    pub(crate) error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InjectedFault {
    pub(crate) kind: FaultKind,
    pub(crate) seconds: (f64, f64),
    pub(crate) description: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckTally {
    pub(crate) checks: u64,
    pub(crate) violations: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GuaranteeViolation {
    pub(crate) guarantee: Guarantee,
    pub(crate) second: f64,
    pub(crate) description: String,
}

/// The latency of one message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LatencySample {
    /// When the message was written.
    pub(crate) second: f32,
    pub(crate) ms: f32,
    /// Whether the system was healthy from the writing on.
    pub(crate) is_calm: bool,
}

impl SeedRecord {
    pub(crate) fn new(plan: &SeedPlan) -> Self {
        Self {
            seed: plan.seed,
            scenario: plan.scenario(),
            messages_per_second: plan.messages_per_second,
            planted_bug: plan.planted_bug.clone(),
            ..Self::default()
        }
    }

    /// An empty record of a seed that has no plan.
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// The number of checks of all guarantees.
    #[must_use]
    pub fn count_checks(&self) -> u64 {
        self.tallies.values().map(|tally| tally.checks).sum()
    }

    /// How reports name the seed. Several scenarios may run with the same number.
    pub(super) fn name(&self) -> String {
        match self.scenario {
            Some(scenario) => format!("seed {} of {}", self.seed, scenario.name_and_help().0),
            None => format!("seed {}", self.seed),
        }
    }

    pub(crate) fn checks(&self, guarantee: Guarantee) -> u64 {
        self.tallies.get(&guarantee).map_or(0, |tally| tally.checks)
    }

    pub(super) fn violations(&self) -> u64 {
        self.tallies.values().map(|tally| tally.violations).sum()
    }
}
