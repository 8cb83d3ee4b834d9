//! Counts what happened in the runs. A fault that never occurs tests nothing.

use std::fmt;

/// The counters of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunCounters {
    pub simulated_ms: u64,
    pub operations: u64,
    /// Operations whose outcome the client does not know.
    pub unknown_outcomes: u64,
    /// Users whose history was too complex to check for linearizability.
    pub undecided_histories: u64,
    pub elections: u64,
    pub truncations: u64,
    pub snapshots: u64,
    /// Completed changes of voters.
    pub moves: u64,
    pub leader_transfers: u64,
    pub checkpoints: u64,
    pub crashes: u64,
    pub replaced_disks: u64,
    /// Replicas that a node dropped and created again.
    pub recreated_replicas: u64,
    /// Requests for a vote, and other requests that may overtake appends.
    pub urgent_requests: u64,
}

/// The sums over several runs.
#[derive(Clone, Debug, Default)]
pub struct RunSummary {
    runs: u64,
    total: RunCounters,
    runs_with: EventRuns,
}

/// The number of runs in which an event occurred.
#[derive(Clone, Debug, Default)]
struct EventRuns {
    elections: u64,
    truncations: u64,
    snapshots: u64,
    moves: u64,
    replaced_disks: u64,
    recreated_replicas: u64,
}

impl RunSummary {
    pub fn add(&mut self, run: &RunCounters) {
        self.runs += 1;
        let total = &mut self.total;
        total.simulated_ms += run.simulated_ms;
        total.operations += run.operations;
        total.unknown_outcomes += run.unknown_outcomes;
        total.undecided_histories += run.undecided_histories;
        total.elections += run.elections;
        total.truncations += run.truncations;
        total.snapshots += run.snapshots;
        total.moves += run.moves;
        total.leader_transfers += run.leader_transfers;
        total.checkpoints += run.checkpoints;
        total.crashes += run.crashes;
        total.replaced_disks += run.replaced_disks;
        total.recreated_replicas += run.recreated_replicas;
        total.urgent_requests += run.urgent_requests;
        let with = &mut self.runs_with;
        // Do not count the initial election of each of the three groups.
        with.elections += u64::from(run.elections > 3);
        with.truncations += u64::from(run.truncations > 0);
        with.snapshots += u64::from(run.snapshots > 0);
        with.moves += u64::from(run.moves > 0);
        with.replaced_disks += u64::from(run.replaced_disks > 0);
        with.recreated_replicas += u64::from(run.recreated_replicas > 0);
    }

    /// The events that should occur in at least a fifth of the runs, but did not.
    pub fn rare_events(&self) -> Vec<&'static str> {
        let with = &self.runs_with;
        let events = [
            ("elections", with.elections),
            ("truncations", with.truncations),
            ("snapshots", with.snapshots),
            ("moves", with.moves),
        ];
        let rare = events.into_iter().filter(|(_, with)| with * 5 < self.runs);
        rare.map(|(name, _)| name).collect()
    }
}

impl fmt::Display for RunSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, total, runs_with: with } = self;
        writeln!(f, "{runs} runs, {} simulated seconds", total.simulated_ms / 1_000)?;
        writeln!(
            f,
            "elections {} (in {} runs), truncations {} ({}), snapshots {} ({}), moves {} ({})",
            total.elections,
            with.elections,
            total.truncations,
            with.truncations,
            total.snapshots,
            with.snapshots,
            total.moves,
            with.moves,
        )?;
        writeln!(
            f,
            "crashes {}, replaced disks {} ({}), recreated replicas {} ({})",
            total.crashes,
            total.replaced_disks,
            with.replaced_disks,
            total.recreated_replicas,
            with.recreated_replicas,
        )?;
        writeln!(
            f,
            "leader transfers {}, checkpoints {}, urgent requests {}",
            total.leader_transfers, total.checkpoints, total.urgent_requests
        )?;
        write!(
            f,
            "operations {}, unknown outcomes {}, undecided histories {}",
            total.operations, total.unknown_outcomes, total.undecided_histories
        )
    }
}
