use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::fs::sim::Random;

fn change(tree: &FieldTree, changes: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> FieldTree {
    tree.change(&Vec::from_iter(changes.iter().map(|(name, value)| (&name[..], value.as_deref()))))
}

fn build_numbers(count: u32) -> FieldTree {
    let fields = (0..count).map(|number| (number.to_be_bytes().to_vec(), Some(vec![7; 20])));
    change(&FieldTree::default(), &fields.collect())
}

/// The address of each node's allocation.
fn list_nodes(nodes: &[TreeNode]) -> BTreeSet<usize> {
    let mut addresses = BTreeSet::new();
    for node in nodes {
        match &node.content {
            NodeContent::Leaf(leaf) => addresses.extend([leaf.as_ptr().addr()]),
            NodeContent::Branch(children) => {
                addresses.insert(children.as_ptr().addr());
                addresses.extend(list_nodes(children));
            }
        }
    }
    addresses
}

#[test]
fn a_tree_follows_a_sorted_map_while_it_grows_and_shrinks() {
    let mut random = Random::new(1);
    let mut tree = FieldTree::default();
    let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for round in 0..600 {
        let removes = round % 4 == 0 || round > 400;
        let mut changes = BTreeMap::new();
        for _ in 0..[1, 3, 150][round % 3] {
            let len = if random.below(300) == 0 { 3_000 } else { random.below(200) };
            let value = (!removes).then(|| vec![round as u8; len as usize]);
            changes.insert(random.below(3_000).to_string().into_bytes(), value);
        }
        tree = change(&tree, &changes);
        for (name, value) in &changes {
            match value {
                Some(value) => model.insert(name.clone(), value.clone()),
                None => model.remove(name),
            };
            assert_eq!(tree.get(name), value.as_deref());
        }
        let name = changes.keys().next().unwrap();
        let rank = model.keys().take_while(|other| *other < name).count();
        assert_eq!((tree.len(), tree.count_below(name)), (model.len(), rank));
        let rest = model.iter().skip(rank).map(|(name, value)| (&name[..], &value[..]));
        assert!(tree.iter_from(rank).eq(rest), "round {round}");
    }
}

#[test]
fn a_change_copies_a_number_of_nodes_that_grows_with_the_logarithm_of_the_size() {
    for (count, copies_max) in [(1_000, 4), (100_000, 8)] {
        let old = build_numbers(count);
        let new = old.change(&[(&(count / 2).to_be_bytes(), Some(&[8; 21]))]);
        let copies = &list_nodes(new.0.as_slice()) - &list_nodes(old.0.as_slice());
        assert!(copies.len() <= copies_max, "{} nodes of {count} fields", copies.len());
        assert_eq!(old.get(&(count / 2).to_be_bytes()), Some(&[7; 20][..]));
    }
}

#[test]
fn removals_leave_no_nearly_empty_leaves() {
    let removed = (0..50_000_u32).filter(|number| number % 50 != 0);
    let removals = removed.map(|number| (number.to_be_bytes().to_vec(), None));
    let tree = change(&build_numbers(50_000), &removals.collect());
    assert_eq!(tree.len(), 1_000);
    assert!(list_nodes(tree.0.as_slice()).len() < 200);
}
