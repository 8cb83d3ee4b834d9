//! Readers without a lock, while records and tables move.
//!
//! loom explores all interleavings, and all values that the memory model allows. It needs atomics of its
//! own. So its tests run the real table and the real sequence lock, with records of two words.

use loom::sync::atomic::AtomicU64 as LoomWord;

use super::*;
use crate::state::{messaging::user_map::record_index::RecordIndex, seqlock};

/// All users collide.
const HASH: u64 = 0;
const ANN: u64 = 1;
const BOB: u64 = 2;

#[derive(Default)]
struct LoomBucket {
    version: LoomWord,
    current_table: LoomWord,
    tables: [[LoomWord; 4]; 2],
    /// A name and a session for each address.
    records: [[LoomWord; 2]; 4],
}

impl LoomBucket {
    fn table(&self) -> RecordIndex<'_, LoomWord> {
        RecordIndex(&self.tables[self.current_table.load(Relaxed) as usize])
    }

    fn set_record(&self, address: u64, name: u64, session: u64) {
        self.records[address as usize][0].store(name, Relaxed);
        self.records[address as usize][1].store(session, Relaxed);
    }

    fn session_of(&self, name: u64) -> Option<u64> {
        let table = self.table();
        let mut records = table.candidates(HASH).map(|address| &self.records[address as usize]);
        Some(records.find(|record| record[0].load(Relaxed) == name)?[1].load(Relaxed))
    }
}

/// Ann is at address 1, and Bob behind her at address 2. A reader must find Bob's session 7 throughout.
fn check_bob_is_found_during(write: fn(&LoomBucket)) {
    loom::model(move || {
        let bucket = Arc::new(LoomBucket::default());
        for name in [ANN, BOB] {
            bucket.set_record(name, name, 5 + name);
            bucket.table().insert(HASH, name);
        }
        let shared = Arc::clone(&bucket);
        let reader = loom::thread::spawn(move || {
            if let Some(found) = seqlock::try_read(&shared.version, || shared.session_of(BOB)) {
                assert_eq!(found, Some(7));
            }
        });
        write(&bucket);
        reader.join().expect("the reader");
    });
}

#[test]
fn user_is_found_while_a_removal_shifts_its_entry() {
    check_bob_is_found_during(|bucket| {
        seqlock::write(&bucket.version, || bucket.table().remove(HASH, 1));
    });
}

#[test]
#[should_panic(expected = "left: None")]
fn loom_finds_a_removal_that_leaves_the_version_alone() {
    check_bob_is_found_during(|bucket| bucket.table().remove(HASH, 1));
}

#[test]
fn user_is_found_while_its_record_moves_and_the_hole_is_reused() {
    check_bob_is_found_during(|bucket| {
        bucket.set_record(3, BOB, 0);
        seqlock::begin_write(&bucket.version);
        bucket.table().replace(HASH, 2, 3);
        bucket.records[3][1].store(7, Relaxed);
        seqlock::end_write(&bucket.version);
        bucket.set_record(2, ANN, 9);
    });
}

#[test]
fn user_is_found_while_a_compaction_replaces_the_table() {
    check_bob_is_found_during(|bucket| {
        bucket.set_record(3, BOB, 7);
        RecordIndex(&bucket.tables[1]).insert(HASH, 3);
        seqlock::write(&bucket.version, || bucket.current_table.store(1, Relaxed));
        bucket.tables[0][0].store(0, Relaxed);
        bucket.set_record(2, ANN, 9);
    });
}
