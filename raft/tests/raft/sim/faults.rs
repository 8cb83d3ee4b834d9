//! Decides which faults occur, and when. Both depend only on the seed, and not on what the cluster
//! does, except in [`FaultSchedule::split_at_promotion`].

use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::sim::Random;

/// A fault, or an operation that interferes with others. Nodes are counted from 0.
///
/// If `prefer_leader` is set, the fault hits the leader of some group instead of the given node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimFault {
    /// Cuts a node off from the others in both directions. If a neighbour is given, both are cut
    /// off together.
    Isolate { node: usize, prefer_leader: bool, neighbour: Option<usize> },
    /// Drops all messages to a node. Its outgoing messages still arrive.
    CutIncoming { node: usize, prefer_leader: bool },
    /// Delays, loses and repeats messages in the whole network.
    DegradeNetwork,
    /// Repairs the network.
    HealNetwork,
    /// Kills a process, or cuts the power of its machine. It starts again after a while.
    Crash { node: usize, prefer_leader: bool, power_cut: bool, restart_after_ms: u64 },
    /// Crashes a machine during one of the next operations of its disk.
    CrashDuringDiskOperation { node: usize, operation: u64 },
    /// Cuts the power of all machines.
    Blackout,
    /// Sets how long the syncs of a disk take.
    SetSyncTime { node: usize, sync_ms_max: u64 },
    /// Skews a node's clock, unless another clock was skewed a moment ago.
    SetClockError { node: usize, error_ms: i64 },
    /// Transfers leadership.
    TransferLeader { group: GroupId, to: usize },
    /// Takes a checkpoint, and purges the log up to it.
    Checkpoint { node: usize, group: GroupId },
    /// Changes the voters: moves a replica, or adds or removes one.
    ChangeVoters { group: GroupId },
    /// Drops a replica that has left its group, and creates an empty one.
    RecreateReplica { node: usize, group: GroupId },
    /// Replaces a machine's disk by an empty one.
    LoseDisk { node: usize },
}

/// Which faults are the most frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultMix {
    /// All faults have their normal frequency.
    Even,
    /// Every fourth fault is a blackout.
    ManyBlackouts,
    /// Voters change while leaders are cut off or crash.
    ManyMoves,
}

impl FaultMix {
    /// The name in `SWITCHBOARD_SIM_STRESS`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Even => "evenly",
            Self::ManyBlackouts => "blackouts",
            Self::ManyMoves => "moves",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Even, Self::ManyBlackouts, Self::ManyMoves];
        all.into_iter().find(|mix| mix.name() == name)
    }
}

/// Draws the faults of a run.
pub struct FaultSchedule {
    random: Random,
    nodes: u64,
    next_ms: u64,
    mix: FaultMix,
}

impl FaultSchedule {
    pub fn new(seed: u64, nodes: u64, start_ms: u64, mix: FaultMix) -> Self {
        Self { random: Random::new(seed), nodes, next_ms: start_ms, mix }
    }

    /// The fault that occurs at this moment, if any.
    pub fn next_due(&mut self, now_ms: u64) -> Option<SimFault> {
        if now_ms < self.next_ms {
            return None;
        }
        self.next_ms = now_ms + 40 + self.random.below(500);
        Some(match self.mix {
            FaultMix::ManyBlackouts if self.random.one_in(4) => SimFault::Blackout,
            FaultMix::ManyMoves if !self.random.one_in(4) => self.draw_fault_during_moves(),
            _ => self.draw_fault(),
        })
    }

    /// May cut a leader and its next voter off from the others, long enough for an election on both
    /// sides. Faults at random times hardly ever hit this moment.
    pub fn split_at_promotion(&mut self, (leader, learner): (usize, usize)) -> Option<SimFault> {
        (self.mix == FaultMix::ManyMoves && self.random.one_in(2)).then(|| {
            self.next_ms += 3_000;
            SimFault::Isolate { node: leader, prefer_leader: false, neighbour: Some(learner) }
        })
    }

    fn draw_fault_during_moves(&mut self) -> SimFault {
        let node = self.random.below(self.nodes) as usize;
        let prefer_leader = true;
        match self.random.below(6) {
            0..=1 => SimFault::ChangeVoters { group: self.draw_group() },
            2..=3 => SimFault::Isolate {
                node,
                prefer_leader,
                neighbour: self.draw_second_isolated_node(),
            },
            4 => SimFault::Crash { node, prefer_leader, power_cut: false, restart_after_ms: 0 },
            _ => SimFault::HealNetwork,
        }
    }

    /// Randomly picks a second node to isolate along with the first, or none. Always `None` with
    /// three nodes, because two nodes would be the majority.
    fn draw_second_isolated_node(&mut self) -> Option<usize> {
        let has_neighbour = self.nodes > 3 && self.random.one_in(2);
        has_neighbour.then(|| self.random.below(self.nodes) as usize)
    }

    fn draw_group(&mut self) -> GroupId {
        self.random.below(3) as GroupId
    }

    fn draw_fault(&mut self) -> SimFault {
        let node = self.random.below(self.nodes) as usize;
        let prefer_leader = self.random.one_in(2);
        match self.random.below(112) {
            0..=8 => SimFault::Isolate {
                node,
                prefer_leader,
                neighbour: self.draw_second_isolated_node(),
            },
            9..=13 => SimFault::CutIncoming { node, prefer_leader },
            14..=18 => SimFault::DegradeNetwork,
            19..=38 => SimFault::HealNetwork,
            39..=52 => {
                let power_cut = self.random.one_in(2);
                let at_once = self.random.one_in(2);
                let restart_after_ms = if at_once { 0 } else { self.random.below(1_500) };
                SimFault::Crash { node, prefer_leader, power_cut, restart_after_ms }
            }
            53..=59 => {
                let operation = 1 + self.random.below(20);
                SimFault::CrashDuringDiskOperation { node, operation }
            }
            60..=63 => SimFault::Blackout,
            64..=71 => {
                let is_slow = self.random.one_in(2);
                let sync_ms_max = if is_slow { 5 + self.random.below(120) } else { 2 };
                SimFault::SetSyncTime { node, sync_ms_max }
            }
            72..=78 => {
                let errors_ms = [0, 0, 3_600_000, 3_600_000, -3_600_000, 5_000];
                let error_ms = errors_ms[self.random.below(6) as usize];
                SimFault::SetClockError { node, error_ms }
            }
            79..=84 => SimFault::TransferLeader { group: self.draw_group(), to: node },
            85..=92 => SimFault::Checkpoint { node, group: self.draw_group() },
            93..=99 => SimFault::ChangeVoters { group: self.draw_group() },
            // Only shards: every node keeps its replica of the meta group.
            100..=107 => {
                let group = 1 + self.random.below(2) as GroupId;
                SimFault::RecreateReplica { node, group }
            }
            _ => SimFault::LoseDisk { node },
        }
    }
}
