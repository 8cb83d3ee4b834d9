//! One store of three is lost for longer than a send may wait. It is the first in the `store` of
//! gateways and chat processes, and has all connections of the balancer. All disks take 2 ms.

use std::time::{Duration, Instant};

use anyhow::Result;
use rand::RngExt as _;
use switchboard_harness::Signal;

use super::partition::links_between;
use super::{ServerFaultInjector, choose};
use crate::clients::ServiceFigures;
use crate::fault_kind::FaultKind;
use crate::limits::{
    KILL_WAIT_MAX, LOSS_LENGTH, SILENT_LOSS_WAIT_MAX, STOP_TIMEOUT, USUAL_SYNC_MS,
};
use crate::results::Guarantee;
use crate::testbed::{HostNetwork, TestHost};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeLoss {
    Kill,
    Freeze,
    CutOff,
}

impl NodeLoss {
    const ALL: [Self; 3] = [Self::Kill, Self::Freeze, Self::CutOff];

    fn describe(self) -> &'static str {
        match self {
            Self::Kill => "is killed",
            Self::Freeze => "is frozen",
            Self::CutOff => "is cut off from the other stores",
        }
    }

    fn wait_max(self) -> Duration {
        match self {
            Self::Kill => KILL_WAIT_MAX,
            Self::Freeze | Self::CutOff => SILENT_LOSS_WAIT_MAX,
        }
    }
}

impl ServerFaultInjector<'_> {
    /// Only reports the figures, because other seeds may share the machine.
    pub(crate) fn lose_node(&mut self, network: &mut HostNetwork) -> Result<String> {
        let loss = choose(&NodeLoss::ALL, self.random);
        let hits_leader = self.random.random();
        let (description, _) = self.measure_loss(loss, hits_leader, network)?;
        Ok(description)
    }

    pub(crate) fn run_each_loss(&mut self, network: &mut HostNetwork) -> Result<String> {
        for loss in NodeLoss::ALL {
            for hits_leader in [true, false] {
                let began = Instant::now();
                let (description, figures) = self.measure_loss(loss, hits_leader, network)?;
                for at_gateway in [figures.ours, figures.own] {
                    let is_in_time = at_gateway.longest_wait <= loss.wait_max();
                    let is_kept = is_in_time && at_gateway.closed_connections == 0;
                    self.journal.check(Guarantee::Service, is_kept, || description.clone());
                }
                self.journal.add_fault(FaultKind::LostNode, began, description);
                self.check_service_between_faults()?;
            }
        }
        Ok("each loss hits the leader and a follower".to_owned())
    }

    /// The figures include the return of the node.
    fn measure_loss(
        &mut self,
        loss: NodeLoss,
        hits_leader: bool,
        network: &mut HostNetwork,
    ) -> Result<(String, ServiceFigures)> {
        let stores = self.servers.stores();
        let lost = stores[0];
        let delays = stores.iter().map(|host| self.delay_writes(*host, USUAL_SYNC_MS));
        let mut delays = delays.collect::<Result<Vec<_>>>()?;
        self.service.begin_measuring(self.operator, lost)?;
        let leads_meta_group = self.leads_meta_group(lost)?;
        self.give_lead_to(if hits_leader { lost } else { stores[1] })?;

        let began = Instant::now();
        match loss {
            NodeLoss::Kill => self.servers.kill(lost)?,
            NodeLoss::Freeze => self.servers.process(lost)?.signal(Signal::STOP)?,
            NodeLoss::CutOff => network.drop_packets(&links_between(&[lost], &stores), 100)?,
        }
        std::thread::sleep(LOSS_LENGTH);
        match loss {
            NodeLoss::Kill => self.servers.start(lost)?,
            NodeLoss::Freeze => self.servers.process(lost)?.signal(Signal::CONT)?,
            NodeLoss::CutOff => network.heal()?,
        }
        self.operator.wait_until_healthy(self.servers)?;
        let figures = self.service.end_measuring(self.operator, began)?;
        for delay in &mut delays {
            if delay.is_running() {
                delay.terminate(STOP_TIMEOUT)?;
            }
        }
        let role = if hits_leader { "leader" } else { "follower" };
        let meta = if leads_meta_group { ", which leads the meta group," } else { "" };
        Ok((format!("the {role} {lost}{meta} {}; {figures}", loss.describe()), figures))
    }

    /// No command chooses this leader, which renews the leases.
    fn leads_meta_group(&self, host: TestHost) -> Result<bool> {
        let node_id = self.servers.node_id(host);
        let nodes =
            self.operator.repeat("list the nodes", async |it| Ok(it.list_nodes().await?))?;
        let mut statuses = nodes.iter().filter_map(|node| node.status.as_ref());
        Ok(statuses.any(|status| status.meta_leader_node_id == node_id))
    }
}
