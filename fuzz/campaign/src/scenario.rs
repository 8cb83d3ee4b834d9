//! Scenarios: fixed lists of episodes, in place of random ones. A scenario ends when its last
//! episode has been checked, however long the machine takes for that.

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use crate::fault_kind::{FaultKind, FaultLane, FaultTarget};
use crate::schedule::{FaultEpisode, ScheduledFault};

/// A named scenario. The comments are the output of `--list-scenarios`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// Overlapping faults of network, processes and disks; the default of --short
    Mixed,
    /// All clocks of one node, of three nodes and of one of three cells are wrong
    WrongClocks,
    /// Three store nodes become five, and then three again
    GrowShrink,
    /// A shard moves back and forth, and a node is drained and filled again
    MoveShard,
    /// Each round doubles the shards, while store nodes are killed
    SplitShards,
    /// 4 shards become 64, and half of them move to a second cell and back, all under kills
    MoveCells,
    /// Of three cells, one is restored, one is lost and one is removed, and old clusters return
    LoseCells,
    /// One node has a damaged log segment, one loses its disk, and both are rebuilt
    LostDisk,
    /// A disk is full, a store lacks file descriptors, and a file is cut short
    DiskAccidents,
    /// Each sickness hits the leader and a follower, behind a load balancer
    SickNodes,
    /// The leader and a follower are killed, frozen and cut off, and the waits of messages measured
    LostNodes,
    /// A node has `single` on an empty disk, one has an old disk, and all get new addresses
    Identity,
    /// A single node has each accident of disks, and gets a new address
    OneNode,
    /// Three cells have each accident of disks, and get new addresses
    ThreeCells,
    /// The cluster is backed up under traffic, and the backup is restored
    Backup,
    /// Backups with attachments are tried, and restored in any order
    Restores,
    /// Store nodes are killed and restarted
    StoreKills,
    /// Stores, chat processes and gateways are killed while messages are in flight
    ProcessKills,
    /// Devices are restored, copied, reinstalled and stolen while servers are killed and cut off
    DeviceAccidents,
}

/// The faults of an episode, at most one for each lane.
type ScenarioEpisode = &'static [(FaultKind, FaultTarget)];

impl Scenario {
    /// The episodes of one round.
    pub(crate) fn round(self, is_short: bool) -> &'static [ScenarioEpisode] {
        use FaultKind::*;
        use FaultTarget::*;
        match self {
            Self::Mixed => &[
                &[(SlowLink, Any), (KillBeforeSilence, Any)],
                &[(Blackout, Any)],
                &[(Partition, Any), (FlippedBit, Any)],
            ],
            Self::WrongClocks => &[&[(WrongClocks, Any)]],
            Self::GrowShrink => &[&[(GrowShrink, Any)]],
            Self::MoveShard => &[&[(MoveShard, Any)]],
            Self::SplitShards => &[&[(SplitShards, Any)]],
            Self::MoveCells if is_short => &[&[(SplitShards, Any)], &[(MoveCells, Any)]],
            Self::MoveCells => &[
                &[(SplitShards, Any)],
                &[(SplitShards, Any)],
                &[(SplitShards, Any)],
                &[(SplitShards, Any)],
                &[(MoveCells, Any)],
            ],
            Self::LoseCells => &[&[(LoseCells, Any)]],
            Self::LostDisk => &[&[(DamagedSegment, Any)], &[(LostDisk, Any)]],
            Self::DiskAccidents => {
                &[&[(FullDisk, Any)], &[(NoDescriptors, Any)], &[(ShortenedFile, Any)]]
            }
            Self::SickNodes if is_short => &[&[(SickNode, Any)]],
            Self::SickNodes => &[&[(EachSickness, Any)]],
            Self::LostNodes if is_short => &[&[(LostNode, Any)]],
            Self::LostNodes => &[&[(EachLoss, Any)]],
            Self::Identity => {
                &[&[(ForgottenSingle, Any)], &[(OldDisk, Any)], &[(NewAddresses, Any)]]
            }
            Self::OneNode => &[&[(OneNode, Any)]],
            Self::ThreeCells => &[&[(ThreeCells, Any)]],
            Self::Backup => &[&[(Backup, Any)]],
            Self::Restores => &[&[(Restores, Any)]],
            Self::StoreKills => {
                &[&[(Kill, Stores)], &[(Kill, Stores)], &[(Kill, Stores)], &[(Restart, Stores)]]
            }
            Self::ProcessKills => &[
                &[(KillBeforeSilence, Stores)],
                &[(KillBeforeSilence, Chats)],
                &[(KillBeforeSilence, Gateways)],
                &[(Kill, Stores)],
                &[(Kill, Chats)],
                &[(Kill, Gateways)],
            ],
            Self::DeviceAccidents => &[&[(Kill, Any)], &[(Partition, Any)]],
        }
    }

    /// The number of rounds without `--short`.
    pub(crate) fn default_rounds(self) -> usize {
        match self {
            Self::MoveCells | Self::LoseCells | Self::Restores => 1,
            Self::SickNodes | Self::LostNodes => 1,
            Self::Mixed | Self::GrowShrink | Self::SplitShards | Self::LostDisk | Self::Backup => 2,
            Self::MoveShard | Self::StoreKills | Self::ProcessKills | Self::DeviceAccidents => 5,
            Self::DiskAccidents => 5,
            Self::Identity | Self::WrongClocks | Self::OneNode | Self::ThreeCells => 3,
        }
    }

    /// Round after round, without end. The seed fixes the details of each fault.
    pub(crate) fn episodes(self, seed: u64, is_short: bool) -> impl Iterator<Item = FaultEpisode> {
        let mut random = StdRng::seed_from_u64(seed);
        self.round(is_short).iter().cycle().map(move |faults| {
            let mut episode = FaultEpisode::default();
            for &(kind, target) in *faults {
                let lane = match kind.lane() {
                    FaultLane::Network => &mut episode.network,
                    FaultLane::Servers => &mut episode.servers,
                };
                *lane = Some(ScheduledFault { kind, target, seed: random.random() });
            }
            episode
        })
    }

    /// The name for `--scenario`, and what the scenario does.
    pub(crate) fn name_and_help(self) -> (String, String) {
        crate::fault_kind::name_and_help(&self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_fault_of_a_scenario_displaces_another_and_an_exclusive_one_is_alone() {
        for scenario in Scenario::value_variants() {
            for (faults, episode) in scenario.round(false).iter().zip(scenario.episodes(1, false)) {
                let scheduled = [episode.network, episode.servers];
                assert_eq!(scheduled.iter().flatten().count(), faults.len(), "{scenario:?}");
                let has_exclusive = faults.iter().any(|(kind, _)| kind.is_exclusive());
                assert!(!has_exclusive || faults.len() == 1, "{scenario:?}");
            }
        }
    }

    #[test]
    fn a_seed_repeats_a_scenario_and_each_round_has_other_details() {
        let episodes = |seed| Scenario::MoveShard.episodes(seed, false).take(2).collect::<Vec<_>>();
        assert_eq!(episodes(1), episodes(1));
        assert_ne!(episodes(1), episodes(2));
        assert_ne!(episodes(1)[0], episodes(1)[1]);
    }
}
