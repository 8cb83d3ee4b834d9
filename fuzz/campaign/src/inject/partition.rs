//! The shapes of partitions.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::choose;
use crate::testbed::{DirectedLink, TestHost};

/// Ten shapes, of which one has three chances.
const SHAPE_CHANCES: u32 = 12;

/// The links that a partition cuts.
pub(super) struct PartitionShape {
    pub(super) links: Vec<DirectedLink>,
    pub(super) description: String,
}

impl PartitionShape {
    /// True if each cut link begins or ends at the same store.
    pub(super) fn hits_only_one_store(&self) -> bool {
        let is_hit = |store| self.links.iter().all(|(from, to)| *from == store || *to == store);
        TestHost::STORES.into_iter().any(is_hit)
    }
}

/// The links from each host of `senders` to each other host of `receivers`.
fn links_from(senders: &[TestHost], receivers: &[TestHost]) -> Vec<DirectedLink> {
    let links = senders.iter().flat_map(|from| receivers.iter().map(move |to| (*from, *to)));
    links.filter(|(from, to)| from != to).collect()
}

/// The links between two groups of hosts, in both directions.
pub(super) fn links_between(one: &[TestHost], other: &[TestHost]) -> Vec<DirectedLink> {
    [links_from(one, other), links_from(other, one)].concat()
}

pub(super) fn all_hosts() -> Vec<TestHost> {
    TestHost::servers().chain([TestHost::Clients]).collect()
}

/// Chooses a partition. `stores` are the three hosts that run a node.
pub(super) fn choose_partition(stores: &[TestHost], random: &mut StdRng) -> PartitionShape {
    let mut stores = stores.to_vec();
    stores.shuffle(random);
    let store = stores[0];
    let second = stores[1];
    let all = all_hosts();
    let chat = choose(&TestHost::CHATS, random);
    let gateway = choose(&TestHost::GATEWAYS, random);
    let host = choose(&[store, store, chat, gateway], random);
    let (links, description) = match random.random_range(0..SHAPE_CHANCES) {
        0 => (links_between(&[host], &all), format!("{host} is isolated")),
        1 => (links_from(&[host], &all), format!("{host} receives but cannot send")),
        2 => (links_from(&all, &[host]), format!("{host} sends but cannot receive")),
        // A leader that clients still reach, but that has been replaced, may serve stale reads.
        3 | 10 | 11 => (
            links_between(&[store], &TestHost::STORES),
            format!("{store} is cut off from the other stores only"),
        ),
        4 => (links_between(&[store], &[second]), format!("{store} and {second} lose their link")),
        5 => (links_from(&stores, &stores), "no store reaches another".to_owned()),
        6 => {
            // Clients reach both sides, and each side has everything that a message needs.
            let minority = [store, chat, gateway];
            let majority: Vec<_> =
                TestHost::servers().filter(|it| !minority.contains(it)).collect();
            (
                links_between(&minority, &majority),
                format!("{store}, {chat} and {gateway} split off"),
            )
        }
        7 => (
            links_between(&[gateway], &TestHost::CHATS),
            format!("{gateway} is cut off from the chat processes"),
        ),
        8 => (
            links_between(&[gateway], &[TestHost::Clients]),
            format!("{gateway} is cut off from the devices"),
        ),
        _ => {
            let mut links = links_from(&all, &all);
            links.shuffle(random);
            links.truncate(links.len() / 4);
            (links, "a random quarter of all one-way links is cut".to_owned())
        }
    };
    PartitionShape { links, description }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn every_partition_cuts_links_and_some_cut_one_direction_only() {
        let mut random = StdRng::seed_from_u64(1);
        let mut one_way_partitions = 0;
        for _ in 0..200 {
            let PartitionShape { links, description } =
                choose_partition(&TestHost::STORES[1..4], &mut random);
            assert!(!links.is_empty(), "{description}");
            assert!(links.iter().all(|(from, to)| from != to), "{description}");
            let is_one_way = links.iter().all(|(from, to)| !links.contains(&(*to, *from)));
            one_way_partitions += usize::from(is_one_way);
        }
        assert!((10..100).contains(&one_way_partitions), "{one_way_partitions}");
    }
}
