//! Which cluster a client uses: a pure function of what its addresses have answered.
//!
//! - A starting client takes the cluster of most addresses that answer, and refuses a tie.
//! - It changes its cluster only if no node of the old one answers, and an address that belonged to the
//!   old one shows a new id, as after a restore.
//! - A missing id matches any, and so do the ids of two cells of one system.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use switchboard_api::v1::ShardMapResponse;

/// The ids in a shard map. Nodes of release 0.7.0 send none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterIds {
    cluster: String,
    /// Empty unless the cluster is a cell.
    system: String,
}

impl ClusterIds {
    fn from_map(map: &ShardMapResponse) -> Self {
        Self { cluster: map.cluster_id.clone(), system: map.system_id.clone() }
    }

    fn is_missing(&self) -> bool {
        self.cluster.is_empty()
    }

    fn matches(&self, other: &Self) -> bool {
        let is_same_system = !self.system.is_empty() && self.system == other.system;
        self.is_missing() || other.is_missing() || self.cluster == other.cluster || is_same_system
    }
}

impl fmt::Display for ClusterIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {}", self.cluster.escape_debug())
    }
}

/// What an address has answered to a request for the shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AddressAnswer {
    Silent,
    /// A node runs there, but takes no further connection.
    Busy,
    NoCluster,
    Member(ClusterIds),
    Removed(ClusterIds),
}

impl AddressAnswer {
    pub(super) fn from_map(map: &ShardMapResponse) -> Self {
        let ids = ClusterIds::from_map(map);
        if map.is_removed {
            Self::Removed(ids)
        } else if map.shards == 0 && ids.is_missing() {
            Self::NoCluster
        } else {
            Self::Member(ids)
        }
    }

    fn ids(&self) -> Option<&ClusterIds> {
        match self {
            Self::Member(ids) | Self::Removed(ids) => Some(ids),
            Self::Silent | Self::Busy | Self::NoCluster => None,
        }
    }

    pub(super) fn has_cluster(&self) -> bool {
        self.ids().is_some()
    }

    fn is_member_of(&self, cluster: &ClusterIds) -> bool {
        matches!(self, Self::Member(ids) if ids.matches(cluster))
    }
}

/// Answers by address.
pub(super) type SurveyAnswers = BTreeMap<String, AddressAnswer>;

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
#[doc(hidden)]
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
    /// The addresses that have belonged to `own`, except those that it has given up.
    own_addresses: BTreeSet<String>,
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
        self.seeds.iter().chain(&self.members).cloned().collect()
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
            self.own_addresses.remove(address);
        } else if self.own.as_ref().is_some_and(|own| answer.is_member_of(own)) {
            self.own_addresses.insert(address.to_owned());
        }
        self.last_answers.insert(address.to_owned(), answer);
    }

    /// Notes a map of the client's cluster, in which it has found the addresses `members`.
    pub(super) fn follow_map(&mut self, map: &ShardMapResponse, members: Vec<String>) {
        let ids = ClusterIds::from_map(map);
        if !self.own.as_ref().is_some_and(|own| own.matches(&ids)) {
            return;
        }
        if !ids.is_missing() {
            self.own = Some(ids);
        }
        for former in self.members.iter().filter(|address| !members.contains(address)) {
            self.own_addresses.remove(former);
        }
        self.own_addresses.extend(members.iter().cloned());
        self.members = members;
        let addresses = self.list_addresses();
        self.last_answers.retain(|address, _| addresses.contains(address));
    }

    /// Chooses the first cluster, unless `awaited` further answers could change the result.
    pub(super) fn choose_first(&mut self, answers: &SurveyAnswers, awaited: usize) {
        if self.own.is_some() {
            return;
        }
        let ranking = rank_clusters(answers.iter());
        if let Some(winner) = find_winner(&ranking, awaited) {
            self.take_cluster(winner, answers);
        } else if awaited == 0 {
            self.tie = (!ranking.is_empty()).then(|| explain_tie(&ranking));
            if ranking.is_empty() && answers.values().any(AddressAnswer::has_cluster) {
                self.take_cluster(&ClusterIds::default(), answers);
            }
        }
    }

    /// Changes to the cluster that has replaced the client's, if `answers` of all addresses show one.
    /// Returns the old and the new cluster.
    pub(super) fn follow_replacement(
        &mut self,
        answers: &SurveyAnswers,
    ) -> Option<(ClusterIds, ClusterIds)> {
        let old = self.own.clone()?;
        for address in self.list_addresses() {
            let answer = answers.get(&address)?;
            let may_be_member = *answer == AddressAnswer::Busy && self.has_belonged(&address);
            if may_be_member || answer.is_member_of(&old) {
                return None;
            }
        }
        let heirs = answers.iter().filter(|(address, answer)| {
            self.has_belonged(address) && matches!(answer, AddressAnswer::Member(_))
        });
        let ranking = rank_clusters(heirs);
        let new = find_winner(&ranking, 0)?.clone();
        self.take_cluster(&new, answers);
        Some((old, new))
    }

    fn take_cluster(&mut self, ids: &ClusterIds, answers: &SurveyAnswers) {
        let members = answers.iter().filter(|(_, answer)| answer.is_member_of(ids));
        self.own_addresses = members.map(|(address, _)| address.clone()).collect();
        self.own = Some(ids.clone());
        self.tie = None;
    }

    fn has_belonged(&self, address: &str) -> bool {
        self.own_addresses.contains(address)
    }

    pub(super) fn judge(&self, address: &str) -> AddressVerdict {
        if let Some(tie) = &self.tie {
            return AddressVerdict::Refused { explanation: tie.clone(), needs_survey: true };
        }
        match (self.last_answers.get(address).and_then(AddressAnswer::ids), &self.own) {
            (Some(_), None) => AddressVerdict::Undecided,
            (Some(ids), Some(own)) if !ids.matches(own) => AddressVerdict::Refused {
                explanation: format!("it belongs to {ids}, but this client uses {own}"),
                needs_survey: self.has_belonged(address),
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

    /// The text of the alarm `foreign_cluster`.
    pub(super) fn explain_foreign_addresses(&self) -> Option<String> {
        let Some(own) = &self.own else { return self.tie.clone() };
        let foreign = self.last_answers.iter().filter(|(address, _)| self.is_foreign(address));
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
                Some(AddressAnswer::Member(_)) => report.members.push(seed.clone()),
                Some(AddressAnswer::Removed(_)) => report.removed.push(seed.clone()),
                _ => {}
            }
        }
        AddressReport { foreign_alarm: self.explain_foreign_addresses(), ..report }
    }
}

/// A cluster, and the addresses that have named it.
struct ClusterVotes<'a> {
    ids: &'a ClusterIds,
    addresses: Vec<&'a str>,
}

/// The cluster with most addresses comes first. A missing id counts for no cluster.
fn rank_clusters<'a>(
    answers: impl Iterator<Item = (&'a String, &'a AddressAnswer)>,
) -> Vec<ClusterVotes<'a>> {
    let mut ranking: Vec<ClusterVotes<'a>> = Vec::new();
    for (address, answer) in answers {
        let Some(ids) = answer.ids().filter(|ids| !ids.is_missing()) else { continue };
        match ranking.iter_mut().find(|votes| votes.ids.matches(ids)) {
            Some(votes) => votes.addresses.push(address),
            None => ranking.push(ClusterVotes { ids, addresses: vec![address] }),
        }
    }
    ranking.sort_by_key(|votes| Reverse(votes.addresses.len()));
    ranking
}

/// The cluster that stays ahead, whatever `awaited` further addresses answer.
fn find_winner<'a>(ranking: &[ClusterVotes<'a>], awaited: usize) -> Option<&'a ClusterIds> {
    let first = ranking.first()?;
    let second_count = ranking.get(1).map_or(0, |second| second.addresses.len());
    (first.addresses.len() > second_count + awaited).then_some(first.ids)
}

fn list_clusters(ranking: &[ClusterVotes<'_>]) -> String {
    let describe = |it: &ClusterVotes<'_>| format!("{} at {}", it.ids, it.addresses.join(" and "));
    Vec::from_iter(ranking.iter().map(describe)).join(", ")
}

fn explain_tie(ranking: &[ClusterVotes<'_>]) -> String {
    format!(
        "the store's addresses belong to {} separate clusters: {}. Give only the addresses of one \
         cluster. Each node that was started with `--single` is a cluster of its own",
        ranking.len(),
        list_clusters(ranking)
    )
}
