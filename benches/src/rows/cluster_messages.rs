//! C11three: the devices and the three higher loads of C11, on three store nodes and two gateways
//! with their chats.
//!
//! Switchboard runs on this machine's disk, and on a [`SlowDisk`]. The peer is NATS with three synced
//! replicas, which passes each message on once it is stored. It answers no sender, gets no
//! acknowledgements, removes nothing and sends no receipts. It always has this machine's disk, because a Go program does not
//! call the library of the slow one.
//!
//! Each run starts new servers. The systems run in turns, and the report shows medians.

use anyhow::Result;

use super::end_to_end::{ROUNDS, create_plan, list_loads};
use crate::chat_client::{DeviceProtocol, ExchangeFigures, MessagePlan};
use crate::deployment::FullDeployment;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::{PeerOutcome, nats};
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

pub(super) const PEER: &str = "NATS R3, synced, no receipts";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let slow_disk = SlowDisk::compile(run)?;
    let mut entries = Vec::new();
    let mut refused = 0;
    for (name, messages) in list_loads() {
        run.print_progress(format_args!("C11three: {messages}"));
        let plan = create_plan(run, messages);
        let mut fast = Vec::new();
        let mut slow = Vec::new();
        let mut peer = Vec::new();
        for _ in 0..run.scaled(ROUNDS).max(1) {
            fast.push(measure_cluster(run, &[], plan)?);
            slow.push(measure_cluster(run, &[slow_disk.variable()], plan)?);
            if peer.iter().all(Result::is_ok) {
                peer.push(nats::measure_messages(run, plan));
            }
        }
        refused += fast.iter().chain(&slow).map(|figures| figures.refused).sum::<u64>();
        let peer = peer.into_iter().collect::<Result<Vec<_>>>();
        let peer = PeerOutcome::new(PEER, peer.map(|runs| median_of(&runs)));
        let entry = |id: &str, runs: &[ExchangeFigures]| {
            load(id, messages.to_string(), median_of(runs)).peer_load(&peer)
        };
        entries.push(entry(&format!("C11three.{name}"), &fast).system("Switchboard"));
        entries
            .push(entry(&format!("C11three.{name}.slow"), &slow).system("Switchboard, slow disk"));
    }
    let description = "messages refused in all runs";
    entries.push(cost("C11three.refused", description, refused as f64, "").target(0.0));
    Ok(entries)
}

fn measure_cluster(
    run: &BenchRun,
    variables: &[(&str, &str)],
    plan: MessagePlan,
) -> Result<ExchangeFigures> {
    let deployment = FullDeployment::start_cluster(run, variables)?;
    deployment.chat_servers()?.measure_messages::<DeviceProtocol>(plan)
}

fn median_of(runs: &[ExchangeFigures]) -> Throughput {
    Throughput::median_of(&Vec::from_iter(runs.iter().map(|figures| figures.throughput)))
}
