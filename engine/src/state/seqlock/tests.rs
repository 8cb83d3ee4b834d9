//! Runs the protocol under loom, which explores all interleavings and all values that the memory
//! model allows.

use std::sync::atomic::Ordering::{self, Relaxed};

use loom::{
    model,
    sync::{
        Arc,
        atomic::{AtomicU64, fence},
    },
    thread,
};

use super::{AtomicWord, try_read, write};

impl AtomicWord for AtomicU64 {
    fn load(&self, order: Ordering) -> u64 {
        Self::load(self, order)
    }

    fn store(&self, value: u64, order: Ordering) {
        Self::store(self, value, order);
    }

    fn fence(order: Ordering) {
        fence(order);
    }
}

/// A miniature slot table: two-word blocks, and the number of the block in use.
struct SmallTable {
    version: AtomicU64,
    block: AtomicU64,
    blocks: [[AtomicU64; 2]; 2],
}

impl SmallTable {
    fn new() -> Arc<Self> {
        let zero = || AtomicU64::new(0);
        let block = || [zero(), zero()];
        Arc::new(Self { version: zero(), block: zero(), blocks: [block(), block()] })
    }

    fn fill(&self, block: usize, value: u64) {
        self.blocks[block].iter().for_each(|word| word.store(value, Relaxed));
    }

    fn read(&self) -> Option<(u64, u64)> {
        try_read(&self.version, || {
            let [first, second] = &self.blocks[self.block.load(Relaxed) as usize];
            (first.load(Relaxed), second.load(Relaxed))
        })
    }
}

#[test]
fn reader_never_sees_half_of_a_write() {
    model(|| {
        let table = SmallTable::new();
        let writer = {
            let table = table.clone();
            thread::spawn(move || {
                for value in 1..=2 {
                    write(&table.version, || table.fill(0, value));
                }
            })
        };
        if let Some((first, second)) = table.read() {
            assert_eq!(first, second);
        }
        writer.join().expect("the writer");
        assert_eq!(table.read(), Some((2, 2)), "a later reader sees the last write");
    });
}

#[test]
fn late_reader_never_accepts_words_of_a_reused_block() {
    model(|| {
        let table = SmallTable::new();
        let writer = {
            let table = table.clone();
            thread::spawn(move || {
                // The new block is written before the table refers to it.
                table.fill(1, 1);
                write(&table.version, || table.block.store(1, Relaxed));
                // The old block is free. Another table, with another version, reuses it.
                table.fill(0, 9);
            })
        };
        if let Some((first, second)) = table.read() {
            assert!((first, second) == (0, 0) || (first, second) == (1, 1), "{first} {second}");
        }
        writer.join().expect("the writer");
        assert_eq!(table.read(), Some((1, 1)));
    });
}

#[test]
fn second_read_of_a_thread_is_never_older_than_the_first() {
    model(|| {
        let table = SmallTable::new();
        let writer = {
            let table = table.clone();
            thread::spawn(move || write(&table.version, || table.fill(0, 1)))
        };
        let before = table.read();
        let after = table.read();
        if let Some((before, _)) = before
            && let Some((after, _)) = after
        {
            assert!(before <= after);
        }
        writer.join().expect("the writer");
    });
}
