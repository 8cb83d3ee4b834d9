//! Chooses what a fault hits.

use std::fmt;
use std::time::Duration;

use rand::seq::IndexedRandom as _;

use crate::host::Host;
use crate::world::World;

/// The share of faults whose node leads their shard.
const LEADER_SHARE: f64 = 0.6;
/// The share of faults whose client is an app, because most stories run there.
const APP_SHARE: f64 = 0.4;

/// Each kind of fault uses the fields that it needs.
#[derive(Clone, Copy)]
pub(super) struct FaultTarget {
    pub(super) world: &'static World,
    pub(super) duration: Duration,
    pub(super) shard: u32,
    pub(super) node: Host,
    /// Never the same as `node`.
    pub(super) other_node: Host,
    /// Any client of the store.
    pub(super) client: Host,
    pub(super) gateway: Host,
    pub(super) chat: Host,
}

impl FaultTarget {
    pub(super) fn choose(world: &'static World, duration: Duration) -> Self {
        let map = world.operator.watch_shard_map().borrow().clone().unwrap_or_default();
        let shard = map.placement.choose(&mut rand::rng()).cloned().unwrap_or_default();
        let leader = Host::Node(shard.leader_node_id as u8);
        let mut nodes = world.cluster.nodes();
        let hits_leader = nodes.contains(&leader) && rand::random_bool(LEADER_SHARE);
        let node = if hits_leader { leader } else { choose(&nodes) };
        nodes.retain(|other| *other != node);
        let hits_app = rand::random_bool(APP_SHARE);
        Self {
            world,
            duration,
            shard: shard.shard,
            node,
            other_node: choose(&nodes),
            client: if hits_app { choose(&Host::APPS) } else { choose(&list_clients()) },
            gateway: choose(&Host::GATEWAYS),
            chat: choose(&Host::CHATS),
        }
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { duration, shard, node, other_node, client, gateway, chat, .. } = self;
        write!(f, "{duration:?}, shard {shard}, {node} (other: {other_node}), ")?;
        write!(f, "client {client}, {gateway}, {chat}")
    }
}

/// The clients of the store that faults may hit.
pub(super) fn list_clients() -> Vec<Host> {
    [&Host::APPS[..], &Host::GATEWAYS, &Host::CHATS, &[Host::Recorder]].concat()
}

pub(super) fn choose<T: Copy>(items: &[T]) -> T {
    *items.choose(&mut rand::rng()).expect("there is a choice")
}
