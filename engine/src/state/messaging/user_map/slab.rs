//! A slab: stores items in chunks, and identifies each item by a small number.
//!
//! ```text
//!   chunks ──▶ occupied: one bit for each item │ items   about 1 KiB, a size class of allocators
//!          ──▶ none: the chunk has no item
//! ```
//! An item gets the lowest free number. So the numbers stay small, and the remaining items are in
//! few chunks. The memory of an empty chunk is freed.

use std::collections::BTreeSet;

#[derive(Debug)]
struct Chunk<T, const N: usize> {
    /// Bitmap of the occupied entries in `items`.
    occupied: u32,
    items: [T; N],
}

/// Stores items in chunks of `N`, at most 32.
#[derive(Debug)]
pub(super) struct Slab<T, const N: usize> {
    chunks: Vec<Option<Box<Chunk<T, N>>>>,
    /// Indexes of the chunks that have room for another item.
    with_free_items: BTreeSet<u32>,
}

impl<T, const N: usize> Default for Slab<T, N> {
    fn default() -> Self {
        const { assert!(N <= u32::BITS as usize) };
        Self { chunks: Vec::new(), with_free_items: BTreeSet::new() }
    }
}

impl<T: Default, const N: usize> Slab<T, N> {
    const ALL_OCCUPIED: u32 = u32::MAX >> (u32::BITS - N as u32);

    /// Stores `item` and returns its number.
    pub(super) fn insert(&mut self, item: T) -> usize {
        let index = match self.with_free_items.first() {
            Some(index) => *index as usize,
            None => self.chunks.len(),
        };
        if index == self.chunks.len() {
            self.chunks.push(None);
            self.with_free_items.insert(index as u32);
        }
        let chunk = self.chunks[index].get_or_insert_with(|| {
            Box::new(Chunk { occupied: 0, items: std::array::from_fn(|_| T::default()) })
        });
        let free = chunk.occupied.trailing_ones() as usize;
        chunk.items[free] = item;
        chunk.occupied |= 1 << free;
        if chunk.occupied == Self::ALL_OCCUPIED {
            self.with_free_items.remove(&(index as u32));
        }
        index * N + free
    }

    /// Returns `None` or a default item if there is no item with this number.
    pub(super) fn get(&self, number: usize) -> Option<&T> {
        self.chunks.get(number / N)?.as_ref()?.items.get(number % N)
    }

    /// # Panics
    /// If there is no item with this number. The slots of users contain only valid numbers.
    pub(super) fn get_mut(&mut self, number: usize) -> &mut T {
        #[allow(clippy::expect_used)]
        let chunk = self.chunks[number / N].as_mut().expect("the chunk has an item");
        &mut chunk.items[number % N]
    }

    /// Removes an item and returns it.
    pub(super) fn remove(&mut self, number: usize) -> T {
        let item = std::mem::take(self.get_mut(number));
        let index = number / N;
        let chunk_box = &mut self.chunks[index];
        if let Some(chunk) = chunk_box {
            if chunk.occupied == Self::ALL_OCCUPIED {
                self.with_free_items.insert(index as u32);
            }
            chunk.occupied &= !(1 << (number % N));
            if chunk.occupied == 0 {
                *chunk_box = None;
            }
        }
        while let Some(None) = self.chunks.last() {
            self.chunks.pop();
            self.with_free_items.remove(&(self.chunks.len() as u32));
        }
        item
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.with_free_items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn insert_uses_the_lowest_free_number() {
        let mut slab = Slab::<_, 2>::default();
        let numbers: Vec<_> = (1..=3).map(|item| slab.insert(item)).collect();
        assert_eq!(numbers, [0, 1, 2]);
        assert_eq!(slab.remove(1), 2);
        assert_eq!((slab.insert(4), slab.insert(5)), (1, 3));
        assert_eq!((*slab.get_mut(0), *slab.get_mut(1)), (1, 4));
    }

    proptest! {
        #[test]
        fn slab_behaves_as_a_map_and_frees_empty_chunks(
            steps in proptest::collection::vec(proptest::option::of(any::<prop::sample::Index>()), 0..400),
        ) {
            let (mut slab, mut model) = (Slab::<usize, 5>::default(), BTreeMap::new());
            for (item, step) in steps.into_iter().enumerate() {
                match step {
                    Some(choice) if !model.is_empty() => {
                        let number = *choice.get(&model.keys().copied().collect::<Vec<_>>());
                        prop_assert_eq!(Some(slab.remove(number)), model.remove(&number));
                    }
                    _ => {
                        let number = slab.insert(item + 1);
                        prop_assert_eq!(number, (0..).find(|number| !model.contains_key(number)).expect("a free number"));
                        model.insert(number, item + 1);
                    }
                }
                for (number, item) in &model {
                    prop_assert_eq!(slab.get_mut(*number), item);
                }
                let chunks = slab.chunks.iter().flatten().count();
                prop_assert_eq!(chunks, model.keys().map(|number| number / 5).collect::<BTreeSet<_>>().len());
            }
            for (number, item) in model {
                prop_assert_eq!(slab.remove(number), item);
            }
            prop_assert!(slab.is_empty());
        }
    }
}
