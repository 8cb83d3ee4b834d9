//! The kinds of faults, and their schedule. An episode has one fault, or two that overlap.

mod links;
mod machines;
mod operations;
mod target;

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::{LocalBoxFuture, join_all};
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use self::target::FaultTarget;
use crate::kernel::with_kernel;
use crate::world::World;

const CALM_MS: Range<u64> = 1_000..4_000;
/// From less than an election to more than the lease of a gateway.
const FAULT_MS: Range<u64> = 200..12_000;
const SECOND_FAULT_SHARE: f64 = 0.5;
const LATE_PACKET_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Fault {
    pub(crate) name: &'static str,
    /// How often the fault is chosen, relative to the others.
    weight: u32,
    harm: Harm,
    /// Injects the fault, and mends it after the target's duration.
    inject: fn(FaultTarget) -> LocalBoxFuture<'static, ()>,
}

/// What a fault may do to the service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Harm {
    /// An operator's command. It may overlap with any other fault.
    None,
    /// Calls may pause. Two such faults at once are an outage.
    Pause,
    Outage,
}

macro_rules! fault {
    ($name:literal, $weight:literal, $harm:ident, $inject:path) => {
        Fault {
            name: $name,
            weight: $weight,
            harm: Harm::$harm,
            inject: |it| Box::pin($inject(it)),
        }
    };
}

pub(crate) const FAULTS: &[Fault] = &[
    fault!("client-link", 5, Pause, links::cut_client_from_node),
    fault!("clients-link", 3, Pause, links::cut_all_clients_from_node),
    fault!("link-and-hand-over", 5, Pause, operations::hand_over_behind_cut_links),
    fault!("chat-link", 1, Pause, links::cut_gateway_from_chat),
    fault!("node-link", 2, Pause, links::cut_two_nodes_apart),
    fault!("one-way-link", 1, Pause, links::cut_one_direction),
    fault!("lone-node", 2, Pause, links::cut_node_from_nodes),
    fault!("lost-machine", 2, Pause, links::cut_node_from_all),
    fault!("lone-client", 1, Outage, links::cut_client_from_all_nodes),
    fault!("reset", 1, Pause, links::reset_connections),
    fault!("frozen-node", 2, Pause, machines::freeze_node),
    fault!("two-frozen-nodes", 1, Outage, machines::freeze_two_nodes),
    fault!("frozen-client", 1, Outage, machines::freeze_client),
    fault!("killed-node", 2, Pause, machines::kill_node),
    fault!("killed-gateway", 2, Pause, machines::kill_gateway),
    fault!("killed-chat", 2, Pause, machines::kill_chat),
    fault!("restart", 2, Pause, machines::restart_server),
    fault!("power-cut", 2, Pause, machines::cut_power_of_node),
    fault!("blackout", 1, Outage, machines::cut_power_of_all_nodes),
    fault!("hung-disk", 2, Pause, machines::hang_disk),
    fault!("wrong-clock", 2, Pause, machines::set_clock_wrong),
    fault!("transfer", 5, None, operations::transfer_leader),
    fault!("move", 3, None, operations::move_replica),
    fault!("drain", 2, None, operations::drain_node),
    fault!("split", 3, None, operations::split_shards),
];

/// Begins episodes until `end`, and returns when the last one is over.
pub(crate) async fn inject_faults(world: &'static World, faults: &[&'static Fault], end: Instant) {
    loop {
        sleep(Duration::from_millis(rand::random_range(CALM_MS))).await;
        if Instant::now() >= end {
            return;
        }
        run_episode(world, &choose_faults(faults)).await;
    }
}

/// The two faults of an episode differ. Two wrong clocks of three, for one, may lose data.
fn choose_faults(faults: &[&'static Fault]) -> Vec<&'static Fault> {
    let count = if rand::random_bool(SECOND_FAULT_SHARE) { 2 } else { 1 };
    let mut chosen: Vec<&Fault> = Vec::new();
    for _ in 0..count {
        let is_free = |fault: &Fault| chosen.iter().all(|other| other.name != fault.name);
        let weigh = |fault: &&Fault| if is_free(fault) { fault.weight } else { 0 };
        chosen.extend(faults.choose_weighted(&mut rand::rng(), weigh).ok().copied());
    }
    // An operator's command is short, so it comes second, while the other fault lasts.
    chosen.sort_by_key(|fault| fault.harm == Harm::None);
    chosen
}

async fn run_episode(world: &'static World, faults: &[&'static Fault]) {
    let count = |harm| faults.iter().filter(|fault| fault.harm == harm).count();
    let is_outage = count(Harm::Outage) > 0 || count(Harm::Pause) > 1;
    world.timeline.begin_episode(is_outage);
    world.journal.begin_episode();
    let mut delay = Duration::ZERO;
    let mut injections = Vec::new();
    for fault in faults {
        let duration = Duration::from_millis(rand::random_range(FAULT_MS));
        injections.push(inject_after(delay, world, fault, duration));
        delay = duration.mul_f64(rand::random());
    }
    join_all(injections).await;
    while with_kernel(|kernel| kernel.has_late_packets()) {
        sleep(LATE_PACKET_CHECK_INTERVAL).await;
    }
    tracing::info!(is_outage, "EPISODE ENDS");
    world.journal.end_episode();
    world.timeline.end_episode();
}

async fn inject_after(delay: Duration, world: &'static World, fault: &Fault, duration: Duration) {
    sleep(delay).await;
    let target = FaultTarget::choose(world, duration);
    tracing::info!("FAULT {} begins: {target}", fault.name);
    world.timeline.note_change();
    (fault.inject)(target).await;
    world.timeline.note_change();
    tracing::info!("FAULT {} ends", fault.name);
}
