//! Devices that send at a fixed rate through the pipe, however late their messages arrive.
//!
//! Latency counts from the time at which a message was due. The gateway in Rust has no such load,
//! because the timers of Tokio would add up to a millisecond to it.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::parent::FastParent;
use super::traffic::{GatewayStore, MeasuredGateway as _, recipient_of};
use crate::chat_client::MessagePlan;
use crate::measure::Throughput;

struct PacedTraffic {
    parent: FastParent,
    devices: usize,
    started: Instant,
    interval: Duration,
    next_id: u64,
}

pub(super) fn measure(store: &GatewayStore, plan: MessagePlan, rate: u32) -> Result<Throughput> {
    let mut parent = FastParent::start(store)?;
    parent.connect(plan.devices)?;
    let pids = parent.list_pids(store);
    let mut traffic = PacedTraffic {
        parent,
        devices: plan.devices,
        started: Instant::now(),
        interval: Duration::from_secs(1) / rate,
        next_id: 1,
    };
    traffic.run_for(plan.warm_up, &mut Vec::new())?;
    Throughput::measure(&pids, |latencies| {
        traffic.run_for(plan.measured, latencies)?;
        Ok(latencies.len() as u64)
    })
}

impl PacedTraffic {
    fn due_time(&self, id: u64) -> Instant {
        self.started + self.interval.mul_f64(id as f64)
    }

    fn run_for(&mut self, duration: Duration, latencies: &mut Vec<Duration>) -> Result<()> {
        let end = Instant::now() + duration;
        let mut arrived = Vec::new();
        while Instant::now() < end {
            self.send_due()?;
            if self.parent.wait_for_output(self.due_time(self.next_id))? {
                self.parent.receive(&mut arrived)?;
                latencies.extend(arrived.drain(..).map(|id| self.due_time(id).elapsed()));
            }
        }
        Ok(())
    }

    fn send_due(&mut self) -> Result<()> {
        let now = Instant::now();
        while self.due_time(self.next_id) <= now {
            let id = self.next_id;
            self.parent.send(id as usize % self.devices, id, recipient_of(id, self.devices))?;
            self.next_id += 1;
        }
        Ok(())
    }
}
