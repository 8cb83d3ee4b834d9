//! Fields in the order of their names, in a B-tree whose versions share their unchanged nodes.
//!
//! A leaf has encoded fields, like a page of [`Fields`](super::Fields). Each node counts the fields
//! below it, so a field is also found by its *rank*: the number of fields before it.

use std::{iter, sync::Arc};

use bytes::BytesMut;

use super::fields::{Field, encoded_len, first_name, put_field, read_page};

/// A name with its new value. `None` removes the field.
pub(crate) type FieldChange<'a> = (&'a [u8], Option<&'a [u8]>);

/// A clone shares all nodes. The shape of the tree may differ between replicas.
#[derive(Clone, Default)]
pub(crate) struct FieldTree(Option<TreeNode>);

/// No node is empty, and all leaves have the same depth.
#[derive(Clone)]
struct TreeNode {
    count: usize,
    content: NodeContent,
}

#[derive(Clone)]
enum NodeContent {
    Leaf(Arc<[u8]>),
    Branch(Arc<[TreeNode]>),
}

impl FieldTree {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |root| root.count)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let (leaf, _) = self.find_leaf_by_name(name)?;
        let (found, value) = read_page(leaf).find(|field| field.0 >= name)?;
        (found == name).then_some(value)
    }

    /// The number of fields with a lower name.
    pub(super) fn count_below(&self, name: &[u8]) -> usize {
        let Some((leaf, first_rank)) = self.find_leaf_by_name(name) else { return 0 };
        first_rank + read_page(leaf).take_while(|field| field.0 < name).count()
    }

    /// The fields from `rank` on.
    pub(crate) fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = Field<'_>> {
        let leaves = iter::from_fn(move || {
            let (leaf, skipped, count) = self.find_leaf_by_rank(rank)?;
            rank += count - skipped;
            Some(read_page(leaf).skip(skipped))
        });
        leaves.flatten()
    }

    /// `changes` have different names in rising order. Only the nodes on their paths are copied.
    pub(crate) fn change(&self, changes: &[FieldChange<'_>]) -> Self {
        let mut nodes = Vec::new();
        match &self.0 {
            Some(root) => root.change(changes, &mut nodes),
            None => change_leaf(&[], 0, changes, &mut nodes),
        }
        while nodes.len() > 1 {
            push_branches(std::mem::take(&mut nodes), &mut nodes);
        }
        let mut root = nodes.pop();
        while let Some(NodeContent::Branch(children)) = root.as_ref().map(|root| &root.content)
            && let [only] = &children[..]
        {
            root = Some(only.clone());
        }
        Self(root)
    }

    /// The leaf in which `name` belongs, and the rank of its first field.
    fn find_leaf_by_name(&self, name: &[u8]) -> Option<(&[u8], usize)> {
        let mut node = self.0.as_ref()?;
        let mut first_rank = 0;
        loop {
            let children = match &node.content {
                NodeContent::Leaf(leaf) => return Some((leaf, first_rank)),
                NodeContent::Branch(children) => children,
            };
            let index = find_child(children, name);
            first_rank += count_fields(&children[..index]);
            node = &children[index];
        }
    }

    /// The leaf with the field of this rank, the number of fields before it there, and that of all.
    fn find_leaf_by_rank(&self, mut rank: usize) -> Option<(&[u8], usize, usize)> {
        let mut siblings = self.0.as_slice();
        loop {
            let node = siblings.split_off_first()?;
            match &node.content {
                _ if rank >= node.count => rank -= node.count,
                NodeContent::Leaf(leaf) => return Some((leaf, rank, node.count)),
                NodeContent::Branch(children) => siblings = children,
            }
        }
    }
}

impl TreeNode {
    fn first_name(&self) -> &[u8] {
        match &self.content {
            NodeContent::Leaf(leaf) => first_name(leaf),
            NodeContent::Branch(children) => children[0].first_name(),
        }
    }

    /// Appends the nodes that replace this one. There may be none.
    fn change(&self, mut changes: &[FieldChange<'_>], out: &mut Vec<Self>) {
        let mut rest = match &self.content {
            NodeContent::Leaf(leaf) => return change_leaf(leaf, self.count, changes, out),
            NodeContent::Branch(children) => &children[..],
        };
        let mut children = Vec::with_capacity(rest.len() + 1);
        while let Some((name, _)) = changes.first() {
            let index = find_child(rest, name);
            children.extend_from_slice(&rest[..index]);
            let end = rest.get(index + 1).map(Self::first_name);
            let count = changes.partition_point(|(name, _)| end.is_none_or(|end| *name < end));
            rest[index].change(&changes[..count], &mut children);
            changes = &changes[count..];
            rest = &rest[index + 1..];
        }
        children.extend_from_slice(rest);
        children.dedup_by(|next, previous| previous.absorb_if_small(next));
        push_branches(children, out);
    }

    /// Appends the content of the next node if both together fill at most half of one. Without this,
    /// removals could leave a node for each field.
    fn absorb_if_small(&mut self, next: &Self) -> bool {
        use NodeContent::{Branch, Leaf};
        self.content = match (&self.content, &next.content) {
            (Leaf(one), Leaf(other)) if one.len() + other.len() <= TREE_LEAF_BYTES / 2 => {
                Leaf([&one[..], other].concat().into())
            }
            (Branch(one), Branch(other)) if one.len() + other.len() <= TREE_CHILDREN_MAX / 2 => {
                Branch([&one[..], other].concat().into())
            }
            _ => return false,
        };
        self.count += next.count;
        true
    }
}

/// The index of the child in which `name` belongs.
fn find_child(children: &[TreeNode], name: &[u8]) -> usize {
    children[1..].partition_point(|child| child.first_name() <= name)
}

fn count_fields(nodes: &[TreeNode]) -> usize {
    nodes.iter().map(|node| node.count).sum()
}

/// `leaf` has `count` fields. Those between two changes are copied in one piece.
fn change_leaf(
    leaf: &[u8],
    mut count: usize,
    changes: &[FieldChange<'_>],
    out: &mut Vec<TreeNode>,
) {
    let mut changed = BytesMut::with_capacity(TREE_LEAF_BYTES);
    let mut rest = leaf;
    for &(name, value) in changes {
        let lower = read_page(rest).take_while(|field| field.0 < name);
        let kept;
        (kept, rest) = rest.split_at(lower.map(encoded_len).sum());
        changed.extend_from_slice(kept);
        if let Some(old) = read_page(rest).next().filter(|field| field.0 == name) {
            rest = &rest[encoded_len(old)..];
            count -= 1;
        }
        if let Some(value) = value {
            put_field(&mut changed, (name, value));
            count += 1;
        }
    }
    changed.extend_from_slice(rest);
    if changed.len() > TREE_LEAF_BYTES {
        push_leaves(&Vec::from_iter(read_page(&changed)), out);
    } else if count > 0 {
        out.push(TreeNode { count, content: NodeContent::Leaf(changed[..].into()) });
    }
}

/// Divides fields evenly among leaves. A field that is longer than a leaf gets one of its own.
fn push_leaves(fields: &[Field<'_>], out: &mut Vec<TreeNode>) {
    let bytes: usize = fields.iter().copied().map(encoded_len).sum();
    let even_bytes = bytes.div_ceil(bytes.div_ceil(TREE_LEAF_BYTES).max(1));
    let mut leaf = BytesMut::with_capacity(bytes.min(TREE_LEAF_BYTES));
    let mut count = 0;
    for (index, field) in fields.iter().enumerate() {
        put_field(&mut leaf, *field);
        count += 1;
        let takes_next = fields.get(index + 1).is_some_and(|next| {
            leaf.len() < even_bytes && leaf.len() + encoded_len(*next) <= TREE_LEAF_BYTES
        });
        if !takes_next {
            out.push(TreeNode { count, content: NodeContent::Leaf(leaf[..].into()) });
            leaf.clear();
            count = 0;
        }
    }
}

/// Divides nodes evenly among branches.
fn push_branches(children: Vec<TreeNode>, out: &mut Vec<TreeNode>) {
    let branches = children.len().div_ceil(TREE_CHILDREN_MAX);
    let mut rest = children.into_iter();
    for branches_left in (1..=branches).rev() {
        let len = rest.len() / branches_left;
        let children: Arc<[TreeNode]> = rest.by_ref().take(len).collect();
        out.push(TreeNode {
            count: count_fields(&children),
            content: NodeContent::Branch(children),
        });
    }
}

#[cfg(test)]
mod tests;

/// Maximum length of a leaf, unless it has only one field.
const TREE_LEAF_BYTES: usize = 1_024;
/// Maximum number of children of a branch.
const TREE_CHILDREN_MAX: usize = 16;
