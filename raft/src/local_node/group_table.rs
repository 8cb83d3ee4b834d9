//! The groups that run on a node, by id and by shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, MetaState, NodeInfo},
};

use crate::group::Group;
use crate::shard_of::shard_of;

/// The running groups of a node. Only a [`GroupTableWriter`] adds or removes a group.
pub(crate) struct GroupTable {
    meta: Arc<Group>,
    /// The lock is held only to look up, add or remove a group.
    shards: RwLock<ShardGroups>,
    /// Held by the [`GroupTableWriter`].
    writer_lock: tokio::sync::Mutex<()>,
    /// True while this node knows that its cell has not been replaced or removed during an outage.
    is_confirmed: AtomicBool,
}

/// The groups of a node, without the meta group.
#[derive(Default)]
struct ShardGroups {
    by_id: BTreeMap<GroupId, Arc<Group>>,
    /// The groups of all shards, in order. Empty unless this node has a replica of every shard.
    all_shards: Arc<[Arc<Group>]>,
    /// The groups of all shards, in order, with `None` where this node has no replica.
    by_shard: Arc<[Option<Arc<Group>>]>,
}

/// The exclusive right to open or drop a group, and to change the files of a group that does not
/// run.
///
/// Two replicas of the same group would overwrite each other's records in the log.
pub(crate) struct GroupTableWriter<'a> {
    shards: &'a RwLock<ShardGroups>,
    _guard: tokio::sync::MutexGuard<'a, ()>,
}

impl GroupTable {
    pub(crate) fn new(meta: Arc<Group>, by_id: BTreeMap<GroupId, Arc<Group>>) -> Self {
        let shards = RwLock::new(ShardGroups { by_id, ..ShardGroups::default() });
        let (writer_lock, is_confirmed) = Default::default();
        let table = Self { meta, shards, writer_lock, is_confirmed };
        table.update_shard_table();
        table
    }

    pub(crate) fn meta(&self) -> &Arc<Group> {
        &self.meta
    }

    /// Reads this node's replica of the meta state, which may be outdated.
    pub(crate) fn read_meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T {
        self.meta.shard().meta(read)
    }

    pub(crate) fn known_nodes(&self) -> Vec<NodeInfo> {
        self.read_meta(|meta| meta.nodes().cloned().collect())
    }

    /// The number of shards, or `None` before the cluster is bootstrapped.
    pub(crate) fn shard_count(&self) -> Option<u32> {
        Some(self.read_meta(MetaState::shards)).filter(|shards| *shards > 0)
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    pub(crate) fn set_confirmed(&self, is_confirmed: bool) {
        self.is_confirmed.store(is_confirmed, Ordering::Release);
        self.update_shard_table();
    }

    /// Whether look-ups by shard find nothing, because the other cells have to be asked first.
    pub(crate) fn is_waiting_for_cells(&self, meta: &MetaState) -> bool {
        !self.is_confirmed()
            && meta.cells().is_some_and(|map| map.is_active() && map.others().next().is_some())
    }

    pub(crate) fn all_shards(&self) -> Arc<[Arc<Group>]> {
        self.shards.read().all_shards.clone()
    }

    pub(crate) fn by_shard(&self) -> Arc<[Option<Arc<Group>>]> {
        self.shards.read().by_shard.clone()
    }

    pub(crate) fn shard_for(&self, user: &[u8]) -> Option<Arc<Group>> {
        let groups = self.shards.read();
        let count = u32::try_from(groups.by_shard.len()).ok().filter(|count| *count > 0)?;
        let group = groups.by_shard.get(shard_of(user, count) as usize)?.as_ref()?;
        group.has_data_of(user).then(|| group.clone())
    }

    /// A group by its id, if this node has a replica.
    pub(crate) fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        if id == META_GROUP {
            return Some(self.meta.clone());
        }
        self.shards.read().by_id.get(&id).cloned()
    }

    /// All groups that this node has a replica of, with the meta group first.
    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        let groups = self.shards.read();
        std::iter::once(&self.meta).chain(groups.by_id.values()).cloned().collect()
    }

    /// Waits until no other task opens or drops a group.
    pub(crate) async fn lock(&self) -> GroupTableWriter<'_> {
        GroupTableWriter { shards: &self.shards, _guard: self.writer_lock.lock().await }
    }

    /// Rebuilds `by_shard` and `all_shards`, once the meta group knows the number of shards.
    pub(crate) fn update_shard_table(&self) {
        let mut groups = self.shards.write();
        let mut by_shard: Vec<Option<Arc<Group>>> = Vec::new();
        self.read_meta(|meta| {
            let is_waiting = self.is_waiting_for_cells(meta);
            for (shard, id) in meta.shard_groups() {
                if is_waiting || !meta.serves(shard) {
                    continue;
                }
                by_shard.resize(shard as usize, None);
                let mut replica = groups.by_id.get(&id).cloned();
                if replica.is_none() && meta.is_pending_successor(id) {
                    // The predecessor is the shard before.
                    replica = by_shard.last().cloned().flatten();
                }
                // A replica that has moved away may stay on the disk for long, and gets no entries.
                let is_placed = meta.placement().may_have_replica(shard, self.meta.node_id());
                by_shard.push(if is_placed { replica } else { None });
            }
            by_shard.resize(meta.shards() as usize, None);
        });
        // Callers of `shards` use the index as the shard's number, so the list is complete or
        // empty.
        let all_shards: Option<Vec<_>> = by_shard.iter().cloned().collect();
        groups.all_shards = all_shards.unwrap_or_default().into();
        groups.by_shard = by_shard.into();
    }
}

impl GroupTableWriter<'_> {
    /// Adds a group. [`GroupTable::update_shard_table`] makes it visible to look-ups by shard.
    pub(crate) fn insert(&self, group: Arc<Group>) {
        self.shards.write().by_id.insert(group.id(), group);
    }

    /// Removes a group, so that no further request finds it.
    pub(crate) fn remove(&self, id: GroupId) {
        let mut groups = self.shards.write();
        if groups.by_id.remove(&id).is_none() {
            return;
        }
        groups.all_shards = Arc::default();
        let other = |group: &Option<Arc<Group>>| group.clone().filter(|group| group.id() != id);
        groups.by_shard = groups.by_shard.iter().map(other).collect();
    }
}
