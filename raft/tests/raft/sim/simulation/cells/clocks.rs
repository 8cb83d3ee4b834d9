//! Runs in which a shard moves to a cell whose clocks are wrong, and the move pauses at its seal.

use std::time::Duration;

use switchboard_engine::{
    Expiry, GroupId,
    internal::{Command, FORMAT_OLDEST_SERVED, HandOverPhase, RaiseFormat},
};
use switchboard_raft::{CellChange, shard_of};

use super::{CELLS, Simulation, run_with_cells, short_run};
use crate::sim::invariants::CheckResult;
use crate::sim::simulation::clock_accidents::HOUR_MS;
use crate::sim::{format_repeat_command, seeds_from_env_or};

const KEY: &str = "moved";
const PAUSE_MS: u64 = 6_000;

impl Simulation {
    fn move_to_cell_with_wrong_clocks(&mut self) -> CheckResult {
        self.log_time_lead_ms = 2 * HOUR_MS;
        let error_ms = [1, -1, 0][(self.config.seed / 3 % 3) as usize] * HOUR_MS.cast_signed();
        self.processes[3..6].iter().for_each(|process| process.clock.set_error_ms(error_ms));
        let shard = shard_of(KEY.as_bytes(), 2);
        let predecessor: GroupId = shard + 1;
        self.commit(predecessor, &Command::RaiseFormat(RaiseFormat { to: FORMAT_OLDEST_SERVED }))?;
        let end_ms = self.time.true_unix_ms() + HOUR_MS / 2;
        self.put(predecessor, KEY, Expiry::AfterMs(HOUR_MS / 2))?;
        // The nodes read each other's new clocks.
        self.let_time_pass(1_500)?;

        let first = self.processes[0].node().expect("open");
        self.processes[0].spawn(async move {
            let change = CellChange::BeginMove { shard, to: CELLS[1].into() };
            while first.change_cells(change.clone(), 0).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        let mut sealed = None;
        self.run_until("the shard is sealed", |it| {
            let hand_over = |node| it.replica(node, predecessor)?.shard().hand_over();
            sealed = (0..3).filter_map(hand_over).find(|it| it.phase == HandOverPhase::Sealed);
            sealed.is_some()
        })?;
        let successor = sealed.expect("it was awaited").successor;
        self.separate_cell(1);
        self.let_time_pass(PAUSE_MS)?;
        self.network.heal();
        self.check_end(successor, KEY, end_ms)?;
        self.let_time_pass(2_000)?;
        self.put(successor, KEY, Expiry::AtMs(end_ms.saturating_add_signed(error_ms)))?;
        self.check_end(successor, KEY, end_ms)
    }
}

#[test]
fn a_shard_keeps_its_lifetimes_in_a_slow_move_to_a_cell_with_wrong_clocks() {
    // Only every third seed has three cells and the newest format.
    for config in seeds_from_env_or(3).filter(|seed| seed.is_multiple_of(3)).map(short_run) {
        run_with_cells(config, Simulation::move_to_cell_with_wrong_clocks).unwrap_or_else(|it| {
            panic!("{it}\n{}", format_repeat_command("a_shard_keeps_its_lifetimes", config))
        });
    }
}
