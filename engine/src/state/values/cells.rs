//! The cells of all records of a shard, by id. A cell never moves, so readers need no lock.

use std::{
    sync::{Arc, OnceLock},
    thread,
};

use crate::budget::{BackgroundBudget, Urgency, pause_if_due};
use crate::os::memory_trim::request_trim;
use crate::value::{BlockCell, BlockRef, EpochGuard};

/// The number of a cell. The id of a removed name is used again.
pub(super) type RecordId = u32;

/// Miri takes minutes for one large array.
const CHUNK_CELLS: usize = if cfg!(miri) { 8 } else { 4_096 };
const SHELF_CHUNKS: usize = if cfg!(miri) { 4 } else { 1_024 };
const SHELF_CELLS: usize = SHELF_CHUNKS * CHUNK_CELLS;
/// With these, each id has a cell.
const SHELVES: usize = SHELF_CHUNKS;
/// Freeing the records of more chunks takes longer than about 10 ms.
const CHUNKS_FREED_INLINE: usize = 32;

type Chunk = [BlockCell; CHUNK_CELLS];
type Shelf = [OnceLock<Box<Chunk>>; SHELF_CHUNKS];

/// Shelves of chunks of cells. Each is allocated when it is first used.
pub(super) struct RecordCells {
    shelves: Box<[OnceLock<Box<Shelf>>]>,
    /// If it is set, the records are freed as a job of this budget.
    pub(super) freeing_budget: OnceLock<Arc<BackgroundBudget>>,
}

impl Default for RecordCells {
    fn default() -> Self {
        let shelves = (0..SHELVES).map(|_| OnceLock::new()).collect();
        Self { shelves, freeing_budget: OnceLock::new() }
    }
}

fn allocate<T: Default, const N: usize>() -> Box<[T; N]> {
    Box::new(std::array::from_fn(|_| T::default()))
}

impl RecordCells {
    #[inline]
    fn chunk(&self, id: usize) -> Option<&Chunk> {
        self.shelves.get(id / SHELF_CELLS)?.get()?[id / CHUNK_CELLS % SHELF_CHUNKS]
            .get()
            .map(|it| &**it)
    }

    #[inline]
    pub(super) fn load<'a>(&'a self, id: RecordId, guard: &'a EpochGuard) -> Option<BlockRef<'a>> {
        self.chunk(id as usize)?[id as usize % CHUNK_CELLS].load(guard)
    }

    pub(super) fn used_ids(&self, guard: &EpochGuard) -> impl Iterator<Item = RecordId> {
        let ids = (0..=RecordId::MAX).take_while(|id| self.chunk(*id as usize).is_some());
        ids.filter(move |id| self.load(*id, guard).is_some())
    }

    pub(super) fn get_or_create(&self, id: RecordId) -> &BlockCell {
        let id = id as usize;
        let shelf = self.shelves[id / SHELF_CELLS].get_or_init(allocate);
        &shelf[id / CHUNK_CELLS % SHELF_CHUNKS].get_or_init(allocate)[id % CHUNK_CELLS]
    }
}

impl Drop for RecordCells {
    /// Millions of records take seconds to free, which neither a caller nor `apply` should wait for.
    fn drop(&mut self) {
        if self.chunk(CHUNKS_FREED_INLINE * CHUNK_CELLS).is_some() {
            let shelves = std::mem::take(&mut self.shelves);
            let budget = self.freeing_budget.take();
            let free = move || {
                let _job = budget.map(|budget| budget.begin_job(Urgency::Normal, 0));
                for mut shelf in shelves.into_iter().filter_map(OnceLock::into_inner) {
                    for chunk in shelf.iter_mut() {
                        drop(chunk.take());
                        pause_if_due();
                    }
                }
                request_trim();
            };
            // If no thread starts, the closure is dropped here, and the shelves with it.
            let _ = thread::Builder::new().name("free-values".into()).spawn(free);
        }
    }
}
