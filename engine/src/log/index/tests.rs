use bytes::Bytes;

use super::super::record::PayloadKind;
use super::group::CACHE_OVERHEAD_BYTES;
use super::*;

fn entry_change(index: u64, payload_bytes: u32) -> (GroupChange, Option<EntryPayload>) {
    let id = LogId::new(1, index);
    let change = GroupChange::Entry { id, kind: PayloadKind::Commands, payload_bytes };
    let payload = Bytes::from(vec![index.to_le_bytes()[0]; payload_bytes as usize]);
    (change, Some(EntryPayload::Commands(payload)))
}

fn append(log_index: &mut LogIndex, index: u64) -> u64 {
    let (change, payload) = entry_change(index, 10);
    log_index.append(1, &change, payload)
}

fn is_cached(log_index: &LogIndex, index: u64) -> bool {
    let entry = log_index.entry(1, index);
    entry.is_some_and(|entry| matches!(entry.source, PayloadSource::Memory(_)))
}

#[test]
fn payloads_are_evicted_oldest_first_but_not_before_they_are_written() {
    let mut log_index = LogIndex::default();
    let numbers: Vec<u64> = (0..4).map(|index| append(&mut log_index, index)).collect();
    log_index.evict(0);
    assert!((0..4).all(|index| is_cached(&log_index, index)));
    for index in 0..2 {
        log_index.set_entry_locations(1, index, numbers[index as usize], 1, [4096].into_iter());
    }
    log_index.evict(0);
    assert!(!is_cached(&log_index, 0) && !is_cached(&log_index, 1) && is_cached(&log_index, 2));
    assert_eq!(log_index.cached_bytes(), 2 * (CACHE_OVERHEAD_BYTES + 10));
}

#[test]
fn writing_a_truncated_entry_does_not_set_the_place_of_its_replacement() {
    let mut log_index = LogIndex::default();
    let old = append(&mut log_index, 0);
    log_index.append(1, &GroupChange::Truncate(None), None);
    let new = append(&mut log_index, 0);
    log_index.set_entry_locations(1, 0, old, 1, [4096].into_iter());
    assert_eq!(log_index.groups[&1].entries[0].segment, UNWRITTEN);
    log_index.set_entry_locations(1, 0, new, 1, [8192].into_iter());
    let entry = log_index.groups[&1].entries[0];
    assert_eq!((entry.segment, entry.offset), (1, 8192));
}

#[test]
fn removed_entries_leave_the_cache_and_the_eviction_order_does_not_grow() {
    let mut log_index = LogIndex::default();
    for index in 0..1000 {
        let number = append(&mut log_index, index);
        log_index.set_entry_locations(1, index, number, 1, [0].into_iter());
        log_index.append(1, &GroupChange::Purge(LogId::new(1, index)), None);
        log_index.evict(usize::MAX);
    }
    assert_eq!((log_index.cached_bytes(), log_index.eviction_order.len()), (0, 0));
    assert_eq!(log_index.groups[&1].retained_bytes(), 0);
    assert_eq!(log_index.groups[&1].log_id_at(999), Some(LogId::new(1, 999)));
    assert_eq!(log_index.groups[&1].log_id_at(998), None);
}

#[test]
fn entries_are_missing_until_a_purge_record_covers_them() {
    let mut log_index = LogIndex::default();
    let last = Some(LogId::new(1, 9));
    log_index.insert_group(1, GroupState { first: Some(3), last, ..GroupState::empty() });
    assert_eq!(log_index.find_missing_entry(), Some((1, 3)), "nothing of 3..=9 was found");
    for index in 10..20 {
        log_index.replay(1, &entry_change(index, 10).0, 5, 4096);
    }
    assert_eq!(log_index.find_missing_entry(), Some((1, 3)));
    log_index.replay(1, &GroupChange::Purge(LogId::new(1, 8)), 5, 8192);
    assert_eq!(log_index.find_missing_entry(), Some((1, 9)));
    log_index.replay(1, &GroupChange::Purge(LogId::new(1, 9)), 5, 8192);
    assert_eq!(log_index.find_missing_entry(), None);
}
