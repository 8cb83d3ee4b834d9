//! Chooses faults from a seed.
//!
//! Faults come in *episodes*: up to one fault in each lane, overlapping in time. After an episode
//! the system has to become healthy. The seed fixes the kinds and their order, and the seed of each
//! fault fixes its target and length. The timing of real processes is not repeatable.

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::fault_kind::{FaultKind, FaultLane, FaultTarget};

/// The share of episodes with a fault of the network.
const NETWORK_SHARE: f64 = 0.6;
/// The share of episodes that leave the servers alone, so that only the network fails.
const NETWORK_ONLY_SHARE: f64 = 0.2;
/// The share of episodes beside the cluster. They are long, and take about a quarter of the time.
const BESIDE_SHARE: f64 = 0.08;
/// Partitions have many shapes, so a deck has this many of them.
const PARTITIONS_PER_DECK: usize = 5;

/// A fault with the seed of its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScheduledFault {
    pub(super) kind: FaultKind,
    pub(super) target: FaultTarget,
    pub(super) seed: u64,
}

impl ScheduledFault {
    fn new(kind: FaultKind, random: &mut StdRng) -> Self {
        Self { kind, target: FaultTarget::Any, seed: random.random() }
    }
}

/// The faults of one episode, by lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FaultEpisode {
    pub(super) network: Option<ScheduledFault>,
    pub(super) servers: Option<ScheduledFault>,
}

impl FaultEpisode {
    fn kinds(self) -> impl Iterator<Item = FaultKind> {
        [self.network, self.servers].into_iter().flatten().map(|fault| fault.kind)
    }

    /// Faults that overlap may harm a majority together.
    pub(super) fn suspends_service(self) -> bool {
        self.kinds().count() > 1 || self.kinds().any(FaultKind::suspends_service)
    }

    pub(super) fn kills_all_replicas(self) -> bool {
        self.kinds().any(FaultKind::kills_all_replicas)
    }
}

/// Kinds of faults, dealt like cards: each comes up before the deck is shuffled again.
struct FaultDeck {
    kinds: Vec<FaultKind>,
    left: Vec<FaultKind>,
}

impl FaultDeck {
    fn new(kinds: &[FaultKind], is_included: impl Fn(FaultKind) -> bool) -> Self {
        let copies = |kind: &FaultKind| match kind {
            FaultKind::Partition => vec![*kind; PARTITIONS_PER_DECK],
            _ => vec![*kind],
        };
        let kinds = kinds.iter().filter(|kind| is_included(**kind)).flat_map(copies).collect();
        Self { kinds, left: Vec::new() }
    }

    /// Deals the next kind with the given probability.
    fn deal(&mut self, probability: f64, random: &mut StdRng) -> Option<ScheduledFault> {
        if !random.random_bool(probability) {
            return None;
        }
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
            self.left.shuffle(random);
        }
        Some(ScheduledFault::new(self.left.pop()?, random))
    }
}

/// The endless sequence of the episodes of a seed.
pub(super) struct FaultSchedule {
    random: StdRng,
    network: FaultDeck,
    servers: FaultDeck,
    beside: FaultDeck,
}

impl FaultSchedule {
    pub(super) fn new(seed: u64, kinds: &[FaultKind]) -> Self {
        let deck = |lane| FaultDeck::new(kinds, |kind| kind.lane() == lane && !kind.is_beside());
        Self {
            random: StdRng::seed_from_u64(seed),
            network: deck(FaultLane::Network),
            servers: deck(FaultLane::Servers),
            beside: FaultDeck::new(kinds, FaultKind::is_beside),
        }
    }

    /// An episode outside the sequence. The later episodes do not depend on its time.
    pub(super) fn split_episode(seed: u64) -> FaultEpisode {
        let split = ScheduledFault { kind: FaultKind::SplitShards, target: FaultTarget::Any, seed };
        FaultEpisode { servers: Some(split), ..FaultEpisode::default() }
    }

    pub(super) fn next_episode(&mut self) -> FaultEpisode {
        let random = &mut self.random;
        let others = [&self.network, &self.servers];
        let has_others = others.iter().any(|deck| !deck.kinds.is_empty());
        if let Some(fault) = self.beside.deal(if has_others { BESIDE_SHARE } else { 1.0 }, random) {
            return FaultEpisode { servers: Some(fault), ..FaultEpisode::default() };
        }
        let network = self.network.deal(NETWORK_SHARE, random);
        let servers_share =
            if network.is_some() { 1.0 - NETWORK_ONLY_SHARE / NETWORK_SHARE } else { 1.0 };
        let servers = self.servers.deal(servers_share, random);
        match servers {
            Some(fault) if fault.kind.is_exclusive() => {
                FaultEpisode { servers, ..FaultEpisode::default() }
            }
            _ => FaultEpisode { network, servers },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::ValueEnum as _;

    use super::*;

    fn episodes(seed: u64, kinds: &[FaultKind], count: usize) -> Vec<FaultEpisode> {
        let mut schedule = FaultSchedule::new(seed, kinds);
        (0..count).map(|_| schedule.next_episode()).collect()
    }

    fn kinds_of(episodes: &[FaultEpisode]) -> Vec<FaultKind> {
        let faults = episodes.iter().flat_map(|it| [it.network, it.servers]).flatten();
        faults.map(|fault| fault.kind).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn a_seed_repeats_its_episodes_and_reaches_every_kind() {
        let all = FaultKind::value_variants();
        assert_eq!(episodes(1, all, 1_000), episodes(1, all, 1_000));
        assert_ne!(episodes(1, all, 1_000), episodes(2, all, 1_000));
        assert_eq!(kinds_of(&episodes(1, all, 1_000)), all);
    }

    #[test]
    fn faults_beside_the_cluster_are_rare_unless_no_other_kind_is_chosen() {
        let count = |kinds| {
            let servers = episodes(1, kinds, 200).into_iter().filter_map(|it| it.servers);
            servers.filter(|fault| fault.kind.is_beside()).count()
        };
        assert!((5..30).contains(&count(&[FaultKind::OneNode, FaultKind::Kill])));
        assert_eq!(count(&[FaultKind::OneNode, FaultKind::LoseCells]), 200);
    }

    #[test]
    fn only_the_chosen_kinds_are_dealt_and_an_exclusive_one_is_alone() {
        let chosen = [FaultKind::Partition, FaultKind::DeadGateway];
        let episodes = episodes(1, &chosen, 200);
        assert_eq!(kinds_of(&episodes), chosen);
        assert!(episodes.iter().all(|it| it.network.is_none() || it.servers.is_none()));
    }
}
