use super::*;

fn node(node_id: NodeId, zone: &str) -> PlacementNode {
    PlacementNode { node_id, zone: zone.to_owned(), keeps_replicas: true, refuses_replicas: false }
}

fn shards(count: u32, replicas: &[NodeId]) -> Vec<PlacementShard> {
    let shard = |shard| PlacementShard { shard, replicas: replicas.to_vec(), moving: None };
    (0..count).map(shard).collect()
}

/// Applies moves to a placement. Each of them must be possible.
fn apply_moves(shards: &[PlacementShard], moves: &[ReplicaMove]) -> Vec<PlacementShard> {
    let mut after = shards.to_vec();
    for ReplicaMove { shard, from, to } in moves {
        let found = after.iter_mut().find(|known| known.shard == *shard).unwrap();
        assert!(*from == 0 || found.replicas.contains(from), "{from} has no replica of {shard}");
        assert!(!found.replicas.contains(to), "{to} has a replica of {shard} already");
        found.replicas.retain(|node| node != from);
        found.replicas.push(*to);
    }
    after
}

fn count_replicas_per_node(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Vec<usize> {
    let count =
        |node: &PlacementNode| shards.iter().filter(|s| s.replicas.contains(&node.node_id)).count();
    nodes.iter().map(count).collect()
}

/// Plans and applies moves until the cluster is balanced. Returns the placement and the number of
/// moves.
fn balance(nodes: &[PlacementNode], shards: &[PlacementShard]) -> (Vec<PlacementShard>, usize) {
    let (mut now, mut moved) = (shards.to_vec(), 0);
    for _ in 0..100 {
        let moves = plan(nodes, &now);
        if moves.is_empty() {
            return (now, moved);
        }
        moved += moves.len();
        now = apply_moves(&now, &moves);
    }
    panic!("planning does not terminate");
}

#[test]
fn a_balanced_cluster_gets_no_moves() {
    let nodes = [node(1, ""), node(2, ""), node(3, "")];
    assert_eq!(plan(&nodes, &shards(16, &[1, 2, 3])), []);
}

#[test]
fn new_nodes_get_their_share_with_the_fewest_moves() {
    let nodes: Vec<PlacementNode> = (1..=5).map(|id| node(id, "")).collect();
    let (after, moved) = balance(&nodes, &shards(16, &[1, 2, 3]));
    let mut counts = count_replicas_per_node(&nodes, &after);
    // Each move has given a replica to one of the two new nodes.
    assert_eq!(moved, counts[3] + counts[4]);
    counts.sort_unstable();
    assert_eq!(counts, [9, 9, 10, 10, 10]);
}

#[test]
fn shards_with_one_replica_get_as_many_as_the_nodes_allow_in_other_zones() {
    let nodes = [node(1, "a"), node(2, "a"), node(3, "b"), node(4, "c")];
    let mut all = shards(4, &[1]);
    assert_eq!(plan_missing_replicas(&nodes[..1], &all), []);
    assert_eq!(count_replicas_per_node(&nodes, &plan_rounds(&nodes[..2], &all).1), [4, 4, 0, 0]);
    for _ in 0..2 {
        all = apply_moves(&all, &plan_missing_replicas(&nodes, &all));
    }
    assert_eq!(count_replicas_per_node(&nodes, &all), [4, 0, 4, 4]);
    assert_eq!(plan_missing_replicas(&nodes, &all), []);
}

#[test]
fn draining_nodes_are_emptied() {
    let mut nodes: Vec<PlacementNode> = (1..=4).map(|id| node(id, "")).collect();
    nodes[0].keeps_replicas = false;
    let (after, moved) = balance(&nodes, &shards(8, &[1, 2, 3]));
    assert_eq!((count_replicas_per_node(&nodes, &after)[0], moved), (0, 8));
    nodes[3].keeps_replicas = false;
    assert_eq!(stuck_shards(&nodes, &shards(2, &[1, 2, 3])), [0, 1]);
    assert_eq!(plan(&nodes, &shards(2, &[1, 2, 3])), []);
}

#[test]
fn a_full_node_keeps_its_replicas_and_gets_no_more() {
    let mut nodes: Vec<PlacementNode> = (1..=5).map(|id| node(id, "")).collect();
    nodes[3].refuses_replicas = true;
    let (after, _) = balance(&nodes, &shards(8, &[1, 2, 3]));
    assert_eq!(count_replicas_per_node(&nodes, &after), [6, 6, 6, 0, 6]);
    nodes[0].keeps_replicas = false;
    nodes[4].refuses_replicas = true;
    assert_eq!(stuck_shards(&nodes, &shards(1, &[1, 2, 3])), [0]);
    assert_eq!(balance(&nodes, &shards(1, &[2, 3, 4])).1, 0);
}

#[test]
fn replicas_are_spread_over_zones() {
    let nodes = [node(1, "a"), node(2, "a"), node(3, "b"), node(4, "c")];
    let (after, _) = balance(&nodes, &shards(4, &[1, 2, 3]));
    for shard in after {
        assert!(!(shard.replicas.contains(&1) && shard.replicas.contains(&2)), "{shard:?}");
    }
}

#[test]
fn current_moves_count_as_done() {
    let nodes = [node(1, ""), node(2, ""), node(3, ""), node(4, "")];
    let mut all = shards(4, &[1, 2, 3]);
    let moves = plan(&nodes, &all);
    for moving in &moves {
        all[moving.shard as usize].moving = Some(*moving);
    }
    assert!(!moves.is_empty());
    assert_eq!(plan(&nodes, &all), []);
}

/// Every plan is possible, planning terminates, and at the end a draining node has a replica only
/// if no other node can take it.
#[test]
fn random_clusters_become_balanced() {
    let mut seed = 1_u64;
    let mut random = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    for _ in 0..300 {
        let count = 1 + random(7);
        let zones = 1 + random(4);
        let mut nodes: Vec<PlacementNode> = (1..=count)
            .map(|id| PlacementNode {
                node_id: id,
                zone: ["", "a", "b", "c"][random(zones) as usize].to_owned(),
                keeps_replicas: random(5) > 0,
                refuses_replicas: random(8) == 0,
            })
            .collect();
        nodes[0].keeps_replicas = true;
        let all: Vec<PlacementShard> = (0..random(20) as u32)
            .map(|shard| {
                let mut replicas: Vec<NodeId> = (1..=count).filter(|_| random(2) == 0).collect();
                replicas.truncate(3);
                if replicas.is_empty() {
                    replicas.push(1 + random(count));
                }
                PlacementShard { shard, replicas, moving: None }
            })
            .collect();
        let (rounds, end) = plan_rounds(&nodes, &all);
        let mut now = all.clone();
        for (at, round) in rounds.iter().enumerate() {
            assert_eq!(plan_rounds(&nodes, &now).0, rounds[at..], "a repeat plans the rest");
            now = apply_moves(&now, round);
        }
        assert_eq!(now, end);
        let (after, _) = balance(&nodes, &all);
        let stuck: BTreeSet<u32> = stuck_shards(&nodes, &after).into_iter().collect();
        for (before, shard) in all.iter().zip(&after) {
            let distinct: BTreeSet<_> = shard.replicas.iter().collect();
            assert_eq!(
                (distinct.len(), shard.replicas.len()),
                (before.replicas.len(), before.replicas.len())
            );
            let is_draining =
                |id: &NodeId| nodes.iter().any(|n| n.node_id == *id && !n.keeps_replicas);
            let is_stuck = stuck.contains(&shard.shard);
            assert!(is_stuck || !shard.replicas.iter().any(is_draining), "{shard:?}");
            let received = shard.replicas.iter().filter(|node| !before.replicas.contains(node));
            for node in received {
                assert!(
                    nodes.iter().any(|n| n.node_id == *node && n.takes_replicas()),
                    "{shard:?}"
                );
            }
        }
    }
}
