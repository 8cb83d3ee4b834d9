//! Which cluster a client uses: pure functions of what its addresses have answered.
//!
//! | the client's cluster | the client takes |
//! |---|---|
//! | none yet | the cluster of most addresses; in a tie, the only one that serves |
//! | serves at any address | no other |
//! | answers nowhere | a cluster that serves at addresses that have belonged to one of its clusters |
//! | has not served for 10 s | a cluster that serves at a majority of its addresses |

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use super::answers::{AddressAnswer, ClusterIds, SurveyAnswers};

/// For how long a client keeps to a cluster that does not serve, if most addresses lead to another.
pub(super) const OUTAGE_PATIENCE: Duration = Duration::from_secs(10);

/// The decision of a client that has no cluster yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FirstChoice {
    Cluster(ClusterIds),
    /// With the explanation for the user.
    Tie(String),
    /// No address has a cluster.
    Nothing,
    /// The awaited answers could change the result.
    TooEarly,
}

/// `awaited` is the number of addresses that may still answer.
pub(super) fn choose_first(answers: &SurveyAnswers, awaited: usize) -> FirstChoice {
    let ranking = rank_clusters(answers.iter());
    if let Some(winner) = find_winner(&ranking, awaited) {
        FirstChoice::Cluster(winner.clone())
    } else if awaited > 0 {
        FirstChoice::TooEarly
    } else if !ranking.is_empty() {
        FirstChoice::Tie(explain_tie(&ranking))
    } else {
        FirstChoice::Nothing
    }
}

/// What a client that has a cluster knows after a survey.
pub(super) struct SurveyFindings<'a> {
    pub(super) own: &'a ClusterIds,
    pub(super) seeds: &'a [String],
    /// The addresses that have belonged to `own`, or to an earlier cluster of the client.
    pub(super) remembered: &'a BTreeSet<String>,
    /// Has an answer for each address that the client knows.
    pub(super) answers: &'a SurveyAnswers,
}

impl SurveyFindings<'_> {
    /// A busy node does not name its cluster, so it may be a member that serves.
    pub(super) fn may_own_cluster_serve(&self) -> bool {
        self.answers.iter().any(|(address, answer)| match answer {
            AddressAnswer::Member(ids) => ids.matches(self.own),
            AddressAnswer::Busy => self.remembered.contains(address),
            _ => false,
        })
    }

    /// The cluster to which the client changes, if its own has not served for `unserved_for`.
    pub(super) fn choose_successor(&self, unserved_for: Duration) -> Option<ClusterIds> {
        if self.may_own_cluster_serve() {
            return None;
        }
        let is_own_gone = !self.answers.values().any(|answer| answer.is_member_of(self.own));
        if is_own_gone && let Some(heir) = self.find_heir() {
            return Some(heir);
        }
        if unserved_for < OUTAGE_PATIENCE {
            return None;
        }
        // The members of a large cluster must not outvote the addresses that the user has given.
        self.find_majority(|address| self.seeds.contains(address))
            .or_else(|| self.find_majority(|_| true))
    }

    /// An heir must serve. Otherwise one old node would take the client while a restored one restarts.
    fn find_heir(&self) -> Option<ClusterIds> {
        let has_one_address = self.answers.len() == 1;
        let heirs = self.answers.iter().filter(|(address, answer)| {
            let is_fit = match answer {
                AddressAnswer::Unavailable(_) => has_one_address,
                _ => answer.is_serving(),
            };
            is_fit && self.remembered.contains(*address)
        });
        find_winner(&rank_clusters(heirs), 0).cloned()
    }

    /// The cluster that serves at more than half of the addresses that count.
    fn find_majority(&self, counts: impl Fn(&String) -> bool) -> Option<ClusterIds> {
        let counted = self.answers.iter().filter(|(address, _)| counts(address));
        let total = counted.clone().count();
        let ranking = rank_clusters(counted.filter(|(_, answer)| answer.is_serving()));
        let first = ranking.first()?;
        (2 * first.addresses.len() > total).then(|| first.ids.clone())
    }
}

/// A cluster, and the addresses that have named it.
pub(super) struct ClusterVotes<'a> {
    ids: &'a ClusterIds,
    addresses: Vec<&'a str>,
    is_serving: bool,
}

/// Ranks clusters by their number of addresses. In a tie, a cluster that serves comes first.
pub(super) fn rank_clusters<'a>(
    answers: impl Iterator<Item = (&'a String, &'a AddressAnswer)>,
) -> Vec<ClusterVotes<'a>> {
    let mut ranking: Vec<ClusterVotes<'a>> = Vec::new();
    for (address, answer) in answers {
        let Some(ids) = answer.ids() else { continue };
        let is_serving = answer.is_serving();
        match ranking.iter_mut().find(|votes| votes.ids.matches(ids)) {
            Some(votes) => {
                votes.addresses.push(address);
                votes.is_serving |= is_serving;
            }
            None => ranking.push(ClusterVotes { ids, addresses: vec![address], is_serving }),
        }
    }
    ranking.sort_by_key(|votes| Reverse((votes.addresses.len(), votes.is_serving)));
    ranking
}

/// The cluster that stays ahead, whatever `awaited` further addresses answer.
fn find_winner<'a>(ranking: &[ClusterVotes<'a>], awaited: usize) -> Option<&'a ClusterIds> {
    let first = ranking.first()?;
    let second = ranking.get(1);
    let rival_count = second.map_or(0, |second| second.addresses.len()) + awaited;
    let may_rival_serve = awaited > 0 || second.is_some_and(|second| second.is_serving);
    let is_ahead = (first.addresses.len(), first.is_serving) > (rival_count, may_rival_serve);
    is_ahead.then_some(first.ids)
}

pub(super) fn list_clusters(ranking: &[ClusterVotes<'_>]) -> String {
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
