//! Injects faults. Each function causes one fault, waits, undoes it, and returns its description.

mod backup;
mod cell_moves;
mod checkpoint_cut;
mod commands;
mod dead_gateway;
mod disks;
mod flipped_bit;
mod injector;
mod network;
mod operations;
mod partition;
mod placement;
mod processes;
mod upgrade;

use anyhow::{Result, bail};
use rand::RngExt as _;
use rand::rngs::StdRng;

pub(super) use injector::ServerFaultInjector;
use injector::{choose, sleep_within};
pub(super) use network::inject_network_fault;

use super::fault_kind::FaultKind;
use super::limits::WRONG_CLOCK_MS;
use super::testbed::HostClocks;

/// The sizes of clock steps, in seconds.
const CLOCK_STEPS: [i64; 4] = [2, 60, 3_600, 86_400];

pub(super) fn step_clock(clocks: &HostClocks, random: &mut StdRng) -> Result<String> {
    let [store, chat, gateway] = clocks.hosts;
    let host = choose(&[store, store, store, chat, gateway], random);
    let seconds = choose(&CLOCK_STEPS, random) * if random.random() { 1 } else { -1 };
    clocks.set_offset(host, seconds)?;
    sleep_within(WRONG_CLOCK_MS, random);
    clocks.set_offset(host, 0)?;
    Ok(format!("the clock of {host} steps by {seconds:+} s"))
}

impl ServerFaultInjector<'_> {
    pub(super) fn inject(&mut self, kind: FaultKind) -> Result<String> {
        match kind {
            FaultKind::Kill => self.kill(),
            FaultKind::KillBeforeSilence => self.kill_before_silence(),
            FaultKind::Restart => self.restart(),
            FaultKind::Pause => self.pause(),
            FaultKind::PowerCut => self.cut_power(),
            FaultKind::CheckpointCut => self.cut_power_at_checkpoint(),
            FaultKind::Blackout => self.cut_all_power(),
            FaultKind::LostWrites => self.lose_writes(),
            FaultKind::FullDisk => self.fill_disk(),
            FaultKind::SlowDisk => self.slow_down_disk(),
            FaultKind::FailingDisk => self.fail_disk(),
            FaultKind::FlippedBit => self.flip_bit(),
            FaultKind::DamagedSegment => self.damage_sealed_segment(),
            FaultKind::LostDisk => self.lose_disk(),
            FaultKind::ReplaceNode => self.replace_node(),
            FaultKind::GrowShrink => self.grow_and_shrink(),
            FaultKind::MoveShard => self.move_shard(),
            FaultKind::SplitShards => self.split_shards(),
            FaultKind::MoveCells => self.move_between_cells(),
            FaultKind::Backup => self.back_up_and_restore(),
            FaultKind::TransferLeaders => self.transfer_leaders(),
            FaultKind::Flood => self.flood_mailbox(),
            FaultKind::Upgrade => self.take_upgrade_step(),
            _ => bail!("{kind:?} needs more than the servers"),
        }
    }
}
