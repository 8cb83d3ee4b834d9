//! Injects faults. Each function causes one fault, waits, undoes it, and returns its description.

mod backup;
mod cell_moves;
mod checkpoint_cut;
mod dead_gateway;
mod disks;
mod files;
mod flipped_bit;
mod identity;
mod lost_node;
mod network;
mod operations;
mod partition;
mod placement;
mod processes;
mod restores;
mod sick_node;
mod side;

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;

use self::side::SideContext;
use crate::clients::{DeviceLogins, DeviceTraffic, ServiceClients};
use crate::fault_kind::{FaultKind, FaultTarget};
use crate::results::{Guarantee, SeedJournal};
use crate::testbed::{ClusterOperator, SIDE_DISK, ServerSet, TestHost};

pub(super) use network::inject_network_fault;

/// The words with which a command reports that the cluster has refused it.
const REFUSAL: &str = "the store refused the request";

/// Injects one fault into processes, disks or the membership.
pub(crate) struct ServerFaultInjector<'a> {
    pub(crate) servers: &'a mut ServerSet,
    pub(crate) operator: &'a ClusterOperator,
    pub(crate) traffic: &'a DeviceTraffic,
    pub(crate) service: &'a ServiceClients,
    pub(crate) logins: &'a DeviceLogins,
    pub(crate) journal: &'a SeedJournal,
    pub(crate) target: FaultTarget,
    pub(crate) random: &'a mut StdRng,
}

impl ServerFaultInjector<'_> {
    pub(super) fn inject(&mut self, kind: FaultKind) -> Result<String> {
        match kind {
            FaultKind::WrongClocks => self.inject_beside(side::set_clocks_wrong),
            FaultKind::OneNode => self.inject_beside(side::damage_one_node),
            FaultKind::ThreeCells => self.inject_beside(side::damage_three_cells),
            FaultKind::Kill => self.kill(),
            FaultKind::KillBeforeSilence => self.kill_before_silence(),
            FaultKind::Restart => self.restart(),
            FaultKind::Pause => self.pause(),
            FaultKind::PowerCut => self.cut_power(),
            FaultKind::CheckpointCut => self.cut_power_at_checkpoint(),
            FaultKind::Blackout => self.cut_all_power(),
            FaultKind::LostWrites => self.lose_writes(),
            FaultKind::FullDisk => self.fill_disk(),
            FaultKind::NoDescriptors => self.take_descriptors(),
            FaultKind::ShortenedFile => self.shorten_file(),
            FaultKind::SlowDisk => self.slow_down_disk(),
            FaultKind::FailingDisk => self.fail_disk(),
            FaultKind::FlippedBit => self.flip_bit(),
            FaultKind::DamagedSegment => self.damage_sealed_segment(),
            FaultKind::LostDisk => self.lose_disk(),
            FaultKind::ForgottenSingle => self.forget_single(),
            FaultKind::OldDisk => self.return_to_old_disk(),
            FaultKind::NewAddresses => self.change_addresses(),
            FaultKind::ReplaceNode => self.replace_node(),
            FaultKind::GrowShrink => self.grow_and_shrink(),
            FaultKind::MoveShard => self.move_shard(),
            FaultKind::SplitShards => self.split_shards(),
            FaultKind::MoveCells => self.move_between_cells(),
            FaultKind::LoseCells => self.inject_beside(side::lose_cells),
            FaultKind::Backup => self.back_up_and_restore(),
            FaultKind::Restores => self.restore_in_any_order(),
            FaultKind::Flood => self.flood_mailbox(),
            _ => bail!("{kind:?} needs more than the servers"),
        }
    }

    fn inject_beside(
        &mut self,
        fault: fn(SideContext<'_>, &mut StdRng) -> Result<String>,
    ) -> Result<String> {
        SIDE_DISK.create()?;
        let servers = &*self.servers;
        let operator = self.operator;
        let journal = self.journal;
        let description = fault(SideContext { servers, operator, journal }, self.random)?;
        SIDE_DISK.remove().map(|()| description)
    }

    /// Lets a procedure make the checks of an episode's end after each of its faults.
    fn check_service_between_faults(&mut self) -> Result<()> {
        self.operator.wait_until_healthy(self.servers)?;
        self.journal.end_episode();
        self.service.check(self.operator, false)?;
        self.journal.begin_episode();
        Ok(())
    }

    /// The nodes balance their leaderships every few seconds, so the fault has to follow at once.
    fn give_lead_to(&self, host: TestHost) -> Result<()> {
        let node_id = self.servers.node_id(host);
        self.operator.repeat("give a store the lead of all shards", async |client| {
            let mut shards = client.list_shards().await?;
            shards.retain(|shard| shard.leader_node_id != node_id);
            for shard in &shards {
                client.transfer_leader(shard.shard, node_id).await?;
            }
            ensure!(shards.is_empty(), "{host} did not lead {} shards", shards.len());
            Ok(())
        })
    }

    fn choose_store(&mut self) -> TestHost {
        choose(&self.servers.stores(), self.random)
    }

    /// Chooses a server of the target. If that is any, stores are chosen twice as often as others.
    fn choose_server(&mut self) -> TestHost {
        let hosts = match self.target {
            FaultTarget::Any => [self.servers.hosts(), self.servers.stores()].concat(),
            FaultTarget::Stores => self.servers.stores(),
            FaultTarget::Chats => TestHost::CHATS.into(),
            FaultTarget::Gateways => TestHost::GATEWAYS.into(),
        };
        choose(&hosts, self.random)
    }

    /// Repeats a command until it succeeds, and returns its output. Fails at once if the cluster
    /// refuses the first attempt. A later refusal gives an empty output, because an attempt without
    /// an answer may have succeeded; so the caller has to check the effect.
    fn run_command(&self, arguments: &str) -> Result<String> {
        let mut attempts = 0;
        self.operator.repeat(&format!("run `{arguments}`"), async |_| {
            attempts += 1;
            match self.servers.run_on_cluster(arguments) {
                Ok(output) => Ok(Ok(output)),
                Err(error) if !error.to_string().contains(REFUSAL) => Err(error),
                Err(refusal) if attempts == 1 => Ok(Err(refusal)),
                Err(_) => Ok(Ok(String::new())),
            }
        })?
    }

    /// Makes an operator's mistake, which the cluster has to refuse with this reason.
    fn check_refusal(&self, arguments: &str, reason: &str) -> Result<()> {
        let goal = format!("get the answer {reason} to `{arguments}`");
        let is_refused = self.operator.repeat(&goal, async |_| {
            match self.servers.run_on_cluster(arguments) {
                Ok(_) => Ok(false),
                Err(error) if error.to_string().contains(reason) => Ok(true),
                Err(error) => Err(error),
            }
        })?;
        self.journal.check(Guarantee::MistakesRefused, is_refused, || {
            format!("`{arguments}` has succeeded, but should be refused with {reason}")
        });
        Ok(())
    }
}

/// Chooses one of the items. There must be at least one.
fn choose<T: Copy>(items: &[T], random: &mut StdRng) -> T {
    items[random.random_range(0..items.len())]
}

fn sleep_within(range_ms: Range<u64>, random: &mut StdRng) {
    std::thread::sleep(Duration::from_millis(random.random_range(range_ms)));
}
