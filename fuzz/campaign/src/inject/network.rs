//! Faults of the network.

use std::ops::Range;

use anyhow::{Result, bail};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::partition::{all_hosts, choose_partition, links_between};
use super::{choose, sleep_within};
use crate::fault_kind::FaultKind;
use crate::limits::OUTAGE_MS;
use crate::results::SeedJournal;
use crate::testbed::{HostNetwork, TestHost};

/// How long a flapping link is down or up: around an election timeout.
const FLAP_MS: Range<u64> = 100..900;

/// Injects a fault of the network. `stores` are the hosts that run a node.
pub(crate) fn inject_network_fault(
    kind: FaultKind,
    network: &mut HostNetwork,
    stores: &[TestHost],
    journal: &SeedJournal,
    random: &mut StdRng,
) -> Result<String> {
    let host = choose(&[stores, stores, &TestHost::CHATS, &TestHost::GATEWAYS].concat(), random);
    let description = match kind {
        FaultKind::Partition => {
            let partition = choose_partition(stores, random);
            if !partition.hits_only_one_store() {
                journal.suspend_service();
            }
            network.drop_packets(&partition.links, 100)?;
            partition.description
        }
        FaultKind::FlappingLinks => {
            let partition = choose_partition(stores, random);
            let times = random.random_range(3..8);
            for _ in 0..times {
                network.drop_packets(&partition.links, 100)?;
                sleep_within(FLAP_MS, random);
                network.heal()?;
                sleep_within(FLAP_MS, random);
            }
            return Ok(format!("{times} times, {}", partition.description));
        }
        FaultKind::PacketLoss => {
            let percent = choose(&[2, 10, 30], random);
            network.drop_packets(&links_between(&[host], &all_hosts()), percent)?;
            format!("{host} loses {percent} % of its packets")
        }
        FaultKind::SlowLink => {
            let delay_ms = choose(&[20, 75, 200], random);
            let mbit = choose(&[1, 10], random);
            network.slow_down(host, delay_ms, mbit)?;
            format!("the link of {host} has {delay_ms} ms and {mbit} Mbit/s")
        }
        _ => bail!("{kind:?} is not a fault of the network"),
    };
    sleep_within(OUTAGE_MS, random);
    network.heal()?;
    Ok(description)
}
