//! A long list in the order of the log, from which any item can be removed.
//!
//! The items lie in chunks. A removal shifts the items of one chunk. A clone shares the chunks, and a
//! change copies only its own chunk, which makes snapshots cheap.

use std::{collections::VecDeque, sync::Arc};

/// Bounds what a change shifts or copies.
const CHUNK_ITEMS_MAX: usize = 256;
/// Queues of this capacity or less are not shrunk.
const SHRINK_MIN: usize = 16;
/// What a chunk takes beside its items, with its share of spare capacity.
const CHUNK_BYTES: usize = 256;

pub(super) trait Positioned: Clone {
    /// The position of the command that has added the item.
    fn position(&self) -> u64;
}

#[derive(Clone, Debug)]
pub(super) struct PositionList<T> {
    /// No chunk is empty.
    chunks: VecDeque<Chunk<T>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Chunk<T> {
    /// Above all positions of earlier chunks, and not above those of this one.
    lower_bound: u64,
    items: Arc<VecDeque<T>>,
}

impl<T> Default for PositionList<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0 }
    }
}

impl<T: Positioned> PositionList<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        (self.chunks.len() * CHUNK_BYTES + self.len * size_of::<T>()) as u64
    }

    pub(super) fn first(&self) -> Option<&T> {
        self.chunks.front()?.items.front()
    }

    /// The highest position; 0 if the list is empty.
    pub(super) fn last_position(&self) -> u64 {
        self.chunks.back().and_then(|chunk| chunk.items.back()).map_or(0, T::position)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.items.iter())
    }

    /// The items with a higher position, in order.
    pub(super) fn after(&self, position: u64) -> impl Iterator<Item = &T> {
        self.chunks.range(self.find_chunk(position)..).flat_map(move |Chunk { items, .. }| {
            items.range(items.partition_point(|item| item.position() <= position)..)
        })
    }

    pub(super) fn get(&self, position: u64) -> Option<&T> {
        let (chunk, place) = self.find(position)?;
        self.chunks[chunk].items.get(place)
    }

    /// The position of `item` must be above that of every earlier item.
    pub(super) fn push(&mut self, item: T) {
        self.len += 1;
        if let Some(last) = self.chunks.back_mut()
            && last.items.len() < CHUNK_ITEMS_MAX
        {
            return Arc::make_mut(&mut last.items).push_back(item);
        }
        let lower_bound = item.position();
        self.chunks.push_back(Chunk { lower_bound, items: Arc::new(VecDeque::from([item])) });
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<T> {
        let (chunk, place) = self.find(position)?;
        let items = Arc::make_mut(&mut self.chunks[chunk].items);
        let item = items.remove(place)?;
        self.len -= 1;
        if items.is_empty() {
            self.chunks.remove(chunk);
            release_spare_capacity(&mut self.chunks);
        } else {
            release_spare_capacity(items);
        }
        Some(item)
    }

    /// The index of the only chunk that can hold `position`.
    fn find_chunk(&self, position: u64) -> usize {
        self.chunks.partition_point(|chunk| chunk.lower_bound <= position).saturating_sub(1)
    }

    /// The index of an item's chunk, and the place of the item in that chunk.
    fn find(&self, position: u64) -> Option<(usize, usize)> {
        let chunk = self.find_chunk(position);
        let place = self.chunks.get(chunk)?.items.binary_search_by_key(&position, T::position);
        Some((chunk, place.ok()?))
    }
}

fn release_spare_capacity<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > SHRINK_MIN.max(4 * queue.len()) {
        queue.shrink_to(2 * queue.len());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fs::sim::Random;

    impl Positioned for u64 {
        fn position(&self) -> u64 {
            *self
        }
    }

    #[test]
    fn the_list_agrees_with_a_sorted_set() {
        let mut random = Random::new(1);
        let mut list = PositionList::default();
        let mut model = BTreeSet::new();
        for position in 1..20_000 {
            let is_growing = position / 2_500 % 2 == 0;
            let chosen = random.below(position);
            if is_growing != random.one_in(10) {
                list.push(position);
                model.insert(position);
            } else {
                let removed = model.range(chosen..).next().copied().unwrap_or(chosen);
                assert_eq!(list.remove(removed), model.take(&removed));
            }
            assert_eq!(list.len(), model.len());
            assert_eq!(list.first(), model.first());
            assert_eq!(list.last_position(), model.last().copied().unwrap_or(0));
            assert_eq!(list.get(chosen), model.get(&chosen));
            assert!(list.after(chosen).take(3).eq(model.range(chosen + 1..).take(3)));
        }
        assert!(list.iter().eq(&model));
    }

    #[test]
    fn a_change_beside_a_snapshot_copies_one_chunk() {
        let mut list = PositionList::default();
        (1..=10_000).for_each(|position| list.push(position));
        let snapshot = list.clone();
        list.remove(5_000);
        list.push(10_001);
        let copied = list.chunks.iter().filter(|chunk| Arc::strong_count(&chunk.items) == 1);
        assert_eq!(copied.count(), 2);
        assert!(snapshot.iter().copied().eq(1..=10_000));
    }
}
