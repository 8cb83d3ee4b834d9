//! The store and the load, which are the same for both gateways.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::chat_client::{MessagePlan, user_of};
use crate::deployment::StoreCluster;
use crate::measure::Throughput;
use crate::run::BenchRun;
use crate::workload::{BODY_BYTES, mix};

pub(super) const BODY: [u8; BODY_BYTES] = [b'x'; BODY_BYTES];

pub(super) enum GatewayStore {
    Embedded(TempDir),
    Cluster(StoreCluster),
}

impl GatewayStore {
    pub(super) fn start(run: &BenchRun, is_embedded: bool) -> Result<Self> {
        if is_embedded {
            return run.scratch_dir().map(Self::Embedded);
        }
        StoreCluster::start::<3>(run, StoreCluster::DEFAULT_SHARDS).map(Self::Cluster)
    }

    /// This process, and the nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        let mut pids = vec![std::process::id()];
        if let Self::Cluster(cluster) = self {
            pids.extend(cluster.pids());
        }
        pids
    }
}

pub(super) trait MeasuredGateway {
    /// Begins to send [`BODY`].
    fn send(&mut self, sender: usize, id: u64, to: String) -> Result<()>;
    /// Waits for messages, begins to acknowledge them, and adds their ids to `arrived`.
    fn receive(&mut self, arrived: &mut Vec<u64>) -> Result<()>;
}

/// The user who gets the message with this id.
pub(super) fn recipient_of(id: u64, devices: usize) -> String {
    user_of(mix(id) as usize % devices)
}

/// Each device sends again when one of its messages has arrived.
pub(super) struct GatewayTraffic<G> {
    gateway: G,
    plan: MessagePlan,
    last_id: u64,
    /// The sender of each message, and when it was sent.
    in_flight: HashMap<u64, (usize, Instant)>,
}

impl<G: MeasuredGateway> GatewayTraffic<G> {
    pub(super) fn measure(
        gateway: G,
        plan: MessagePlan,
        each: usize,
        pids: &[u32],
    ) -> Result<Throughput> {
        let mut traffic = Self { gateway, plan, last_id: 0, in_flight: HashMap::new() };
        for number in 0..each * plan.devices {
            traffic.send(number % plan.devices)?;
        }
        traffic.run_for(plan.warm_up, &mut Vec::new())?;
        Throughput::measure(pids, |latencies| {
            traffic.run_for(plan.measured, latencies)?;
            Ok(latencies.len() as u64)
        })
    }

    fn send(&mut self, sender: usize) -> Result<()> {
        self.last_id += 1;
        self.in_flight.insert(self.last_id, (sender, Instant::now()));
        self.gateway.send(sender, self.last_id, recipient_of(self.last_id, self.plan.devices))
    }

    fn run_for(&mut self, duration: Duration, latencies: &mut Vec<Duration>) -> Result<()> {
        let end = Instant::now() + duration;
        let mut arrived = Vec::new();
        while Instant::now() < end {
            self.gateway.receive(&mut arrived)?;
            for id in arrived.drain(..) {
                let (sender, sent_at) =
                    self.in_flight.remove(&id).context("a message came twice")?;
                latencies.push(sent_at.elapsed());
                self.send(sender)?;
            }
        }
        Ok(())
    }
}
