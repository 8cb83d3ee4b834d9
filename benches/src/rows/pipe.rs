//! C11pipe: the devices of C11 at a gateway of one's own, without their sockets.
//!
//! The gateway is this process, with one thread. It uses either `switchboard directory` or the
//! `Directory` in Rust. Each message is stored, answered, delivered and acknowledged. The CPU time is
//! that of the gateway, its child and the nodes. NATS runs as in C11three: its devices have sockets,
//! and only its servers' CPU time counts. On three nodes, the pipe also gets a fixed rate.
//!
//! Each run starts a new store. The systems run in turns, and the report shows medians.

mod in_rust;
mod paced;
mod parent;
mod traffic;

use anyhow::Result;

use self::parent::FastParent;
use self::traffic::GatewayStore;
use super::cluster_messages::PEER;
use super::end_to_end::{ROUNDS, create_plan};
use crate::chat_client::MessageLoad;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::{PeerOutcome, nats};
use crate::run::BenchRun;

const IN_FLIGHT: [usize; 2] = [1, 16];
const MESSAGES_PER_SECOND: u32 = 2_000;
const IDLE_CONNECTIONS: u64 = 100_000;
/// The target, as a multiple of the rate in Rust.
const TIMES_RUST: f64 = 0.7;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = Vec::new();
    for is_embedded in [true, false] {
        for in_flight in IN_FLIGHT {
            entries.extend(compare_loads(run, is_embedded, MessageLoad::InFlight(in_flight))?);
        }
        if !is_embedded {
            entries.extend(compare_loads(run, false, MessageLoad::PerSecond(MESSAGES_PER_SECOND))?);
        }
        let store = GatewayStore::start(run, is_embedded)?;
        let count = run.scaled(IDLE_CONNECTIONS) as usize;
        let bytes = FastParent::start(&store)?.measure_idle_bytes(count)?;
        let (id, place) = name_store(is_embedded);
        let description = format!("memory of the child per idle connection, {place}");
        entries.push(cost(&format!("C11pipe.idle.{id}"), description, bytes, "B"));
    }
    Ok(entries)
}

/// The name in ids, and the name in descriptions.
fn name_store(is_embedded: bool) -> (&'static str, &'static str) {
    if is_embedded { ("embedded", "embedded") } else { ("three", "three nodes") }
}

fn compare_loads(
    run: &BenchRun,
    is_embedded: bool,
    messages: MessageLoad,
) -> Result<Vec<ReportEntry>> {
    let plan = create_plan(run, messages);
    let (id, place) = name_store(is_embedded);
    let description = format!("{place}, {}", plan.load);
    run.print_progress(format_args!("C11pipe: {description}"));
    let mut pipe = Vec::new();
    let mut rust = Vec::new();
    let mut peer = Vec::new();
    let start_store = || GatewayStore::start(run, is_embedded);
    for _ in 0..run.scaled(ROUNDS).max(1) {
        match messages {
            MessageLoad::InFlight(each) => {
                pipe.push(parent::measure(&start_store()?, plan, each)?);
                rust.push(in_rust::measure(&start_store()?, plan, each)?);
            }
            MessageLoad::PerSecond(rate) => pipe.push(paced::measure(&start_store()?, plan, rate)?),
        }
        if !is_embedded && peer.iter().all(Result::is_ok) {
            peer.push(nats::measure_messages(run, plan).map(|figures| figures.throughput));
        }
    }
    let id = match messages {
        MessageLoad::InFlight(each) => format!("C11pipe.rate.{id}.{each}"),
        MessageLoad::PerSecond(_) => format!("C11pipe.paced.{id}"),
    };
    let entry = |id: &str| load(id, &description, Throughput::median_of(&pipe)).system("the pipe");
    let mut entries = Vec::new();
    if !rust.is_empty() {
        let rust = PeerOutcome::new("the Directory in Rust", Ok(Throughput::median_of(&rust)));
        entries.push(entry(&id).peer_load(&rust).target_times_peer(TIMES_RUST));
    }
    if !is_embedded {
        let runs = peer.into_iter().collect::<Result<Vec<_>>>();
        let peer = PeerOutcome::new(PEER, runs.map(|runs| Throughput::median_of(&runs)));
        entries.push(entry(&format!("{id}.nats")).peer_load(&peer));
    }
    Ok(entries)
}
