//! Sums up the seeds of a campaign, and gives each guarantee its verdict.

use super::guarantee::Guarantee;
use super::record::{CheckTally, SeedRecord};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GuaranteeVerdict {
    Kept,
    Broken,
    /// Nothing was checked, or no fault put the guarantee at risk.
    NotExercised,
}

impl GuaranteeVerdict {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Broken => "BROKEN",
            Self::NotExercised => "not exercised",
        }
    }
}

/// The checks of one guarantee over all seeds.
pub(crate) struct GuaranteeSummary {
    pub(crate) guarantee: Guarantee,
    pub(crate) tally: CheckTally,
}

impl GuaranteeSummary {
    fn new(guarantee: Guarantee, records: &[SeedRecord]) -> Self {
        let mut tally = CheckTally::default();
        for record in records {
            let of_seed = record.tallies.get(&guarantee).copied().unwrap_or_default();
            let was_at_risk = record.faults.iter().any(|fault| guarantee.is_tested_by(fault.kind));
            tally.checks += if was_at_risk || of_seed.violations > 0 { of_seed.checks } else { 0 };
            tally.violations += of_seed.violations;
        }
        Self { guarantee, tally }
    }

    pub(crate) fn verdict(&self) -> GuaranteeVerdict {
        match self.tally {
            CheckTally { violations: 1.., .. } => GuaranteeVerdict::Broken,
            CheckTally { checks: 0, .. } => GuaranteeVerdict::NotExercised,
            CheckTally { .. } => GuaranteeVerdict::Kept,
        }
    }
}

pub(crate) struct CampaignSummary {
    pub(crate) guarantees: Vec<GuaranteeSummary>,
    /// The findings, and the reasons why seeds have ended early.
    pub(crate) problems: Vec<String>,
    unfinished_seeds: usize,
}

impl CampaignSummary {
    pub(crate) fn new(records: &[SeedRecord]) -> Self {
        let mut problems = Vec::new();
        for record @ SeedRecord { findings, error, .. } in records {
            let seed = record.name();
            problems.extend(findings.iter().map(|finding| {
                let second = finding.second;
                let title = finding.guarantee.title();
                format!("{seed}, {second:.1} s, \"{title}\": {}", finding.description)
            }));
            problems.extend(error.iter().map(|error| format!("{seed} ended early: {error}")));
        }
        Self {
            guarantees: Guarantee::ALL.map(|it| GuaranteeSummary::new(it, records)).into(),
            problems,
            unfinished_seeds: records.iter().filter(|record| record.error.is_some()).count(),
        }
    }

    fn count(&self, verdict: GuaranteeVerdict) -> usize {
        self.guarantees.iter().filter(|row| row.verdict() == verdict).count()
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.count(GuaranteeVerdict::Broken) == 0 && self.unfinished_seeds == 0
    }

    pub(crate) fn headline(&self) -> String {
        let verdicts = format!(
            "guarantees: {} kept, {} broken, {} not exercised",
            self.count(GuaranteeVerdict::Kept),
            self.count(GuaranteeVerdict::Broken),
            self.count(GuaranteeVerdict::NotExercised)
        );
        match self.unfinished_seeds {
            0 => verdicts,
            seeds => format!("{verdicts}; seeds that ended early: {seeds}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::InjectedFault;
    use super::*;
    use crate::fault_kind::FaultKind;

    fn record(kind: FaultKind, checks: u64, violations: u64) -> SeedRecord {
        SeedRecord {
            faults: vec![InjectedFault { kind, seconds: (0.0, 1.0), description: String::new() }],
            tallies: [(Guarantee::SentIsSafe, CheckTally { checks, violations })].into(),
            ..SeedRecord::default()
        }
    }

    fn verdict(records: &[SeedRecord]) -> GuaranteeVerdict {
        GuaranteeSummary::new(Guarantee::SentIsSafe, records).verdict()
    }

    #[test]
    fn a_guarantee_is_kept_only_if_it_was_checked_under_a_fault_that_threatens_it() {
        let unchecked = record(FaultKind::Blackout, 0, 0);
        let safe = record(FaultKind::Pause, 9, 0);
        assert_eq!(verdict(&[]), GuaranteeVerdict::NotExercised);
        assert_eq!(verdict(&[unchecked, safe]), GuaranteeVerdict::NotExercised);
        assert_eq!(verdict(&[record(FaultKind::Blackout, 9, 0)]), GuaranteeVerdict::Kept);
    }

    #[test]
    fn one_violation_or_one_unfinished_seed_fails_the_campaign() {
        let kept = record(FaultKind::Blackout, 9, 0);
        assert!(CampaignSummary::new(std::slice::from_ref(&kept)).has_passed());
        let unfinished = SeedRecord { error: Some("no disk".to_owned()), ..kept.clone() };
        assert!(!CampaignSummary::new(&[unfinished]).has_passed());
        let broken = [kept, record(FaultKind::Pause, 0, 1)];
        assert_eq!(verdict(&broken), GuaranteeVerdict::Broken);
        assert!(!CampaignSummary::new(&broken).has_passed());
    }
}
