//! What a client remembers of its addresses, and the cluster that it has chosen by the
//! [rules](super::rules). It does no I/O, and reads no clock.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use switchboard_api::v1::ShardMapResponse;
use switchboard_engine::internal::planted::PlantedBug;
use tokio::time::Instant;

use super::{
    answers::{AddressAnswer, ClusterIds, SurveyAnswers},
    rules::{self, FirstChoice, SurveyFindings, list_clusters, rank_clusters},
};

/// A client that changes its cluster forgets the addresses of the old one.
const EARLIER_CLUSTERS_FORGOTTEN: PlantedBug = PlantedBug("earlier-clusters-forgotten");

/// Above this number of addresses, a client that changes its cluster forgets those of earlier ones.
const REMEMBERED_ADDRESSES_MAX: usize = 1_024;
/// How often a survey is repeated while an address is wrong.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// How often a survey is repeated while the client's cluster does not serve, and another one answers.
const OUTAGE_SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the client may call an address.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AddressVerdict {
    Usable,
    /// The address has a cluster, but the client has chosen none.
    Undecided,
    /// With `needs_survey`, the answers of the other addresses could change the verdict.
    Refused {
        explanation: String,
        needs_survey: bool,
    },
}

/// What the addresses that a client was given lead to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AddressReport {
    /// The addresses at which a member of the client's cluster answers, in the given order.
    pub members: Vec<String>,
    /// The addresses of nodes that were removed from that cluster.
    pub removed: Vec<String>,
    /// The text of the alarm `foreign_cluster`.
    pub foreign_alarm: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterChoice {
    seeds: Vec<String>,
    /// The addresses in the latest shard map.
    members: Vec<String>,
    /// `None` until the client has chosen.
    own: Option<ClusterIds>,
    /// How often the client has left a cluster for another one.
    changes: u64,
    /// The addresses that have belonged to `own` or to an earlier choice, except those that the
    /// cluster has given up.
    remembered: BTreeSet<String>,
    /// Since when each survey has found another cluster, and no member of `own` that serves.
    unserved_since: Option<Instant>,
    /// Why the client has not chosen.
    tie: Option<String>,
    last_answers: SurveyAnswers,
}

impl ClusterChoice {
    pub(super) fn new(addresses: &[String]) -> Self {
        let mut seeds = Vec::new();
        for address in addresses {
            if !seeds.contains(address) {
                seeds.push(address.clone());
            }
        }
        Self { seeds, ..Self::default() }
    }

    pub(super) fn seeds(&self) -> &[String] {
        &self.seeds
    }

    pub(super) fn list_addresses(&self) -> BTreeSet<String> {
        self.seeds.iter().chain(&self.members).chain(&self.remembered).cloned().collect()
    }

    /// False for an address that only an earlier cluster has named.
    fn is_current(&self, address: &String) -> bool {
        self.seeds.contains(address) || self.members.contains(address)
    }

    pub(super) fn count_changes(&self) -> u64 {
        self.changes
    }

    /// With one address there is nothing to choose: the client uses whichever cluster is there.
    pub(super) fn has_one_address(&self) -> bool {
        self.list_addresses().len() == 1
    }

    pub(super) fn tie(&self) -> Option<&str> {
        self.tie.as_deref()
    }

    pub(super) fn record(&mut self, address: &str, answer: AddressAnswer) {
        if self.own.is_none() && self.has_one_address() {
            self.own = answer.ids().cloned();
        }
        if matches!(answer, AddressAnswer::Removed(_)) {
            self.remembered.remove(address);
        } else if self.own.as_ref().is_some_and(|own| answer.is_member_of(own)) {
            self.remembered.insert(address.to_owned());
        }
        self.last_answers.insert(address.to_owned(), answer);
    }

    /// Notes a map of the client's cluster, in which it has found the addresses `members`.
    pub(super) fn follow_map(&mut self, map: &ShardMapResponse, members: Vec<String>) {
        let ids = ClusterIds::from_map(map);
        if !self.own.as_ref().is_some_and(|own| own.matches(&ids)) {
            return;
        }
        self.own = Some(ids);
        for former in self.members.iter().filter(|address| !members.contains(address)) {
            self.remembered.remove(former);
        }
        self.remembered.extend(members.iter().cloned());
        self.members = members;
        let addresses = self.list_addresses();
        self.last_answers.retain(|address, _| addresses.contains(address));
    }

    /// Chooses the first cluster, unless `awaited` further answers could change the result.
    pub(super) fn choose_first(&mut self, answers: &SurveyAnswers, awaited: usize) {
        if self.own.is_some() {
            return;
        }
        match rules::choose_first(answers, awaited) {
            FirstChoice::Cluster(ids) => self.take_cluster(ids, answers),
            FirstChoice::Tie(explanation) => self.tie = Some(explanation),
            FirstChoice::Nothing => self.tie = None,
            FirstChoice::TooEarly => {}
        }
    }

    /// Takes the `answers` of a whole survey. Returns the old and the new cluster, if the client
    /// changes.
    pub(super) fn finish_survey(
        &mut self,
        answers: &SurveyAnswers,
        asked_at: Instant,
    ) -> Option<(ClusterIds, ClusterIds)> {
        let old = self.own.clone()?;
        let unserved_since = self.unserved_since.take().unwrap_or(asked_at);
        // A shard map has named further members during the survey.
        if self.list_addresses().iter().any(|address| !answers.contains_key(address)) {
            return None;
        }
        let findings =
            SurveyFindings { own: &old, seeds: &self.seeds, remembered: &self.remembered, answers };
        let Some(new) = findings.choose_successor(asked_at.duration_since(unserved_since)) else {
            let has_rival = answers.keys().any(|address| self.is_foreign(address));
            if has_rival && !findings.may_own_cluster_serve() {
                self.unserved_since = Some(unserved_since);
            }
            return None;
        };
        self.changes += 1;
        self.take_cluster(new.clone(), answers);
        Some((old, new))
    }

    fn take_cluster(&mut self, ids: ClusterIds, answers: &SurveyAnswers) {
        // The next map lacks the old cluster's members, although that has not given them up.
        self.remembered.extend(std::mem::take(&mut self.members));
        let is_full = self.remembered.len() > REMEMBERED_ADDRESSES_MAX;
        if is_full || EARLIER_CLUSTERS_FORGOTTEN.is_planted() {
            self.remembered.clear();
        }
        let members = answers.iter().filter(|(_, answer)| answer.is_member_of(&ids));
        self.remembered.extend(members.map(|(address, _)| address.clone()));
        self.own = Some(ids);
        self.tie = None;
    }

    pub(super) fn judge(&self, address: &str) -> AddressVerdict {
        if let Some(tie) = &self.tie {
            return AddressVerdict::Refused { explanation: tie.clone(), needs_survey: true };
        }
        match (self.last_answers.get(address).and_then(AddressAnswer::ids), &self.own) {
            (Some(_), None) => AddressVerdict::Undecided,
            (Some(ids), Some(own)) if !ids.matches(own) => AddressVerdict::Refused {
                explanation: format!("it belongs to {ids}, but this client uses {own}"),
                needs_survey: self.remembered.contains(address),
            },
            _ => AddressVerdict::Usable,
        }
    }

    pub(super) fn is_foreign(&self, address: &str) -> bool {
        let ids = self.last_answers.get(address).and_then(AddressAnswer::ids);
        ids.zip(self.own.as_ref()).is_some_and(|(ids, own)| !ids.matches(own))
    }

    /// A node without a cluster is skipped too, because it could found one without a restart.
    pub(super) fn is_skipped(&self, address: &str) -> bool {
        match self.last_answers.get(address) {
            Some(AddressAnswer::NoCluster | AddressAnswer::Removed(_)) => true,
            _ => self.is_foreign(address),
        }
    }

    pub(super) fn has_wrong_address(&self) -> bool {
        self.tie.is_some() || self.last_answers.keys().any(|address| self.is_skipped(address))
    }

    /// True if an address that gets no calls could lead to a cluster that replaces the client's.
    pub(super) fn may_have_successor(&self) -> bool {
        self.has_wrong_address() || self.remembered.iter().any(|address| !self.is_current(address))
    }

    pub(super) fn survey_interval(&self) -> Duration {
        if self.unserved_since.is_some() { OUTAGE_SURVEY_INTERVAL } else { SURVEY_INTERVAL }
    }

    /// True if a survey is due after each interval, even without a request.
    pub(super) fn needs_regular_surveys(&self) -> bool {
        self.has_wrong_address() || self.unserved_since.is_some()
    }

    /// If `map` is of a cluster that the client has left, returns the addresses of the present one.
    pub(super) fn list_successor_addresses(&self, map: &ShardMapResponse) -> Vec<String> {
        let ids = ClusterIds::from_map(map);
        let Some(own) = self.own.as_ref().filter(|own| !own.matches(&ids)) else {
            return Vec::new();
        };
        let members = self.last_answers.iter().filter(|(_, answer)| answer.is_member_of(own));
        members.map(|(address, _)| address.clone()).collect()
    }

    /// The text of the alarm `foreign_cluster`.
    pub(super) fn explain_foreign_addresses(&self) -> Option<String> {
        let Some(own) = &self.own else { return self.tie.clone() };
        let current = self.last_answers.iter().filter(|(address, _)| self.is_current(address));
        let foreign = current.filter(|(address, _)| self.is_foreign(address));
        let foreign = rank_clusters(foreign);
        (!foreign.is_empty()).then(|| {
            format!(
                "the store is {own}, but some addresses lead to another one and are not used: {}. \
                 Correct the setting `store`, or stop the nodes that should not run",
                list_clusters(&foreign)
            )
        })
    }

    pub(super) fn report(&self) -> AddressReport {
        let mut report = AddressReport::default();
        for seed in self.seeds.iter().filter(|seed| !self.is_foreign(seed)) {
            match self.last_answers.get(seed) {
                Some(AddressAnswer::Member(_) | AddressAnswer::Unavailable(_)) => {
                    report.members.push(seed.clone());
                }
                Some(AddressAnswer::Removed(_)) => report.removed.push(seed.clone()),
                _ => {}
            }
        }
        AddressReport { foreign_alarm: self.explain_foreign_addresses(), ..report }
    }
}
