//! Runs with three cells, whose disks have accidents while shards move and split under faults.

use super::{NODES, Simulation, run_with_cells, short_run};
use crate::sim::faults::SimFault;
use crate::sim::invariants::CheckResult;
use crate::sim::simulation::SimConfig;
use crate::sim::simulation::disk_accidents::Shortage;
use crate::sim::simulation::old_disk::copy_disk;
use crate::sim::{format_repeat_command, number_from_env, seeds_from_env_or};

/// Long enough for two exchanges of disk reports.
const REPORTS_MS: u64 = 2_100;

impl Simulation {
    /// Hits one node or a whole cell. Afterwards a file of any node is damaged.
    fn move_during_shortage(&mut self, shortage: Shortage) -> CheckResult {
        let node = self.random.below(NODES) as usize;
        let first = node / 3 * 3;
        let nodes = if self.random.one_in(2) { node..node + 1 } else { first..first + 3 };
        self.wait_for_marks()?;
        self.begin_shortage(shortage, nodes);
        self.move_under_faults()?;
        self.end_faults_of_disks();
        self.damage_file()
    }

    /// A node returns on a copy from before some moves, and later gets its real disk back.
    fn move_around_old_disk(&mut self) -> CheckResult {
        let old = self.random.below(NODES) as usize;
        let copy = copy_disk(&self.processes[old].disk, self.random.next());
        self.inject(SimFault::Blackout);
        self.move_under_faults()?;
        self.end_faults_of_disks();
        self.end_meta_lag();
        self.network.heal();
        self.run_until("all nodes are open", |it| it.list_maps().len() == NODES as usize)?;
        self.let_time_pass(REPORTS_MS)?;

        let real = self.swap_disk(old, copy);
        self.run_until("the older copy is noticed", |it| it.has_old_disk(old))?;
        self.swap_disk(old, real);
        Ok(())
    }

    fn move_with_disk_accident(&mut self) -> CheckResult {
        match self.config.seed / 3 % 3 {
            0 => self.move_around_old_disk(),
            1 => self.move_during_shortage(Shortage::Space { free_bytes: 0 }),
            _ => self.move_during_shortage(Shortage::Descriptors),
        }
    }
}

/// Only every third seed has three cells. Any nine seeds in a row have each accident.
#[test]
fn cells_outlast_accidents_of_disks_during_moves() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", 2_000);
    for seed in seeds_from_env_or(3).filter(|seed| seed.is_multiple_of(3)) {
        let config = SimConfig { fault_ms, ..short_run(seed) };
        run_with_cells(config, Simulation::move_with_disk_accident).unwrap_or_else(|it| {
            panic!("{it}\n{}", format_repeat_command("cells_outlast", config))
        });
    }
}
