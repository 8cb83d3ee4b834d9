//! Checkpoints, restarts, exports and imports lose nothing.

use switchboard_engine::{
    CommandStatus, ImportError, LogId, Rules,
    internal::{
        Command, EntryPayload, Shard, ShardOptions,
        fs::{Files, sim::DiskOperationKind},
        log::Record,
    },
};

use super::support::{
    GROUP, LogDriver, TestReplica, ack, claim, claim_reply, device, enqueue, enqueue_reply,
};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn options_with_purge() -> ShardOptions {
    ShardOptions { purge_after_checkpoint: true }
}

/// The total size of all files with an extension.
pub(super) fn total_file_bytes(replica: &TestReplica, extension: &str) -> usize {
    let paths = replica.files.paths();
    let files = paths.iter().filter(|path| path.extension().is_some_and(|e| e == extension));
    files.map(|path| replica.files.content(path).expect("an existing file").len()).sum()
}

#[test]
fn a_restart_replays_committed_entries() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    let epoch = claim_reply(driver.propose_one(&[&replica], claim(&bob, 5))).epoch;
    let first = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, "one")));
    driver.propose_one(&[&replica], enqueue("bob", 0, 2, "two"));
    driver.propose_one(&[&replica], ack(&bob, epoch, first.stored[0].seq));
    let page = replica.fetch(&bob);
    let hash = replica.shard.state_hash();
    let replica = replica.reopen();
    assert_eq!(replica.shard.state_hash(), hash);
    assert_eq!(replica.fetch(&bob), page);
    assert_eq!(page.messages[0].body, "two");
    assert_eq!(replica.shard.locate(b"bob").sessions[0].epoch, epoch);
}

#[test]
fn a_missing_file_counts_as_damage_and_a_failed_sync_does_not() {
    let replica = TestReplica::new(46, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "one"));
    replica.shard.checkpoint().expect("checkpoint");
    replica.files.fail_sync_at(replica.files.operations() + 1);
    let failed = replica.open_again().expect_err("a sync fails");
    assert!(!failed.is_damage(), "{failed}");
    let paths = replica.files.paths();
    let id_file = paths.iter().find(|path| path.extension().is_some_and(|e| e == "ids"));
    replica.files.remove(id_file.expect("a file of message ids")).expect("removed");
    let refused = replica.open_again().expect_err("a file is missing");
    assert!(refused.is_damage(), "{refused}");
}

#[test]
fn bodies_outlive_the_log_that_wrote_them() {
    let mut replica = TestReplica::new(2, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    for round in 0..5_u64 {
        for number in 0..20 {
            let body = format!("round {round} number {number}");
            driver.propose_one(&[&replica], enqueue("bob", 0, round * 100 + number, body));
        }
        // Half of the messages are removed, so that body files are rewritten.
        let page = replica.fetch(&bob);
        let middle = page.messages[page.messages.len() / 2].seq;
        driver.propose_one(&[&replica], ack(&bob, 0, middle));
        let before = replica.fetch(&bob);
        let at = replica.shard.checkpoint().expect("checkpoint");
        assert_eq!(replica.log.group_state(GROUP).purged, Some(at));
        assert_eq!(replica.fetch(&bob), before, "readable after the checkpoint");
        replica = replica.reopen();
        assert_eq!(replica.fetch(&bob), before, "readable after a restart");
    }
}

#[test]
fn body_files_without_messages_are_removed() {
    let replica = TestReplica::new(3, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let body_files = |replica: &TestReplica| {
        let paths = replica.files.paths();
        paths.iter().filter(|path| path.extension().is_some_and(|e| e == "old")).count()
    };
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "waits"));
    driver.propose_one(&[&replica], enqueue("eve", 0, 2, "expires"));
    replica.shard.checkpoint().expect("checkpoint");
    assert_eq!(body_files(&replica), 1, "both expire on one day");
    driver.propose_one(&[&replica], ack(&device("bob", 1), 0, u64::MAX));
    driver.now_ms += 31 * DAY_MS;
    driver.propose_one(&[&replica], enqueue("bob", 0, 3, "later"));
    replica.shard.checkpoint().expect("checkpoint");
    assert_eq!(body_files(&replica), 1, "only the file of the later message");
    assert!(replica.fetch(&device("eve", 1)).messages.is_empty());
    assert_eq!(replica.fetch(&device("bob", 1)).messages[0].body, "later");
}

#[test]
fn a_send_to_many_devices_keeps_one_record() {
    let replica = TestReplica::new(4, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for number in 1..=4 {
        claim_reply(driver.propose_one(&[&replica], claim(&device("bob", number), 1)));
    }
    let sent = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, vec![9; 1000])));
    assert_eq!(sent.stored.len(), 4);
    replica.shard.checkpoint().expect("checkpoint");
    let written = total_file_bytes(&replica, "old");
    assert!(written < 2 * 1000, "{written} bytes for one body");
    for number in 1..=4 {
        assert_eq!(replica.fetch(&device("bob", number)).messages[0].body, vec![9; 1000]);
    }
}

#[test]
fn an_export_is_the_same_state_on_another_disk() {
    let from = TestReplica::new(5, options_with_purge());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    let bob = device("bob", 1);
    claim_reply(driver.propose_one(&[&from], claim(&device("bob", 2), 3)));
    for number in 0..50 {
        driver.propose_one(&[&from], enqueue("bob", 0, number, vec![3; number as usize * 10]));
        if number == 25 {
            from.shard.checkpoint().expect("checkpoint");
        }
    }
    let mut bytes = Vec::new();
    from.shard.export(&mut bytes).expect("export");
    let header = Shard::read_export_header(&mut &bytes[..]).expect("header");
    assert_eq!(header.at, from.shard.applied());

    let to = TestReplica::new(6, options_with_purge());
    to.shard.import(&mut &bytes[..]).expect("import");
    assert_eq!(to.shard.state_hash(), from.shard.state_hash());
    assert_eq!(to.fetch(&bob), from.fetch(&bob));
    let meta = to.shard.checkpoint_meta().expect("durable");
    assert_eq!(Some(meta.at), header.at);
    // The dedup table is part of the export.
    let at = LogId::new(2, header.at.expect("applied").index + 1);
    let purge = Record::Purge { group: GROUP, upto: header.at.expect("applied") };
    to.log.append_wait(vec![purge]).expect("purge");
    let mut entry = switchboard_engine::internal::EntryBuilder::new(driver.now_ms);
    entry.push(&enqueue("bob", 0, 7, "again")).expect("fits");
    let payload = EntryPayload::Commands(entry.finish());
    let again = enqueue_reply(to.append(at, &payload).remove(0));
    assert_eq!(again.status, CommandStatus::Duplicate);
    let hash = to.shard.state_hash();
    assert_eq!(to.reopen().shard.state_hash(), hash);
}

#[test]
fn a_cut_or_damaged_export_changes_nothing() {
    let from = TestReplica::new(7, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    driver.propose_one(&[&from], enqueue("bob", 0, 1, "body"));
    let mut bytes = Vec::new();
    from.shard.export(&mut bytes).expect("export");
    let to = TestReplica::new(8, ShardOptions::default());
    let before = to.shard.state_hash();
    for end in 0..bytes.len() {
        assert!(to.shard.import(&mut &bytes[..end]).is_err(), "cut at {end}");
    }
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x20;
        assert!(to.shard.import(&mut &damaged[..]).is_err(), "damaged at {at}");
    }
    assert_eq!(to.shard.state_hash(), before);
}

/// Cuts the power at each disk operation of an import in turn. The state must be the old or the new
/// one.
#[test]
fn an_import_cut_off_by_a_power_cut_is_all_or_nothing() {
    let source = TestReplica::new(20, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&source], Rules::default());
    for number in 0..20 {
        driver.propose_one(&[&source], enqueue("bob", 1, number, vec![number as u8; 5_000]));
    }
    let mut export = Vec::new();
    source.shard.export(&mut export).expect("export");
    let expected = source.fetch(&device("bob", 1));
    let mut outcomes = [0, 0];
    for step in 1.. {
        let target = TestReplica::new(step, ShardOptions::default());
        let mut driver = LogDriver::initialize(&[&target], Rules::default());
        driver.propose_one(&[&target], enqueue("carol", 1, 1, "before"));
        let before = target.shard.state_hash();
        target.files.crash_at(target.files.operations() + step);
        let imported = target.shard.import(&mut &export[..]).is_ok();
        let target = target.reopen_after_power_cut();
        if target.shard.state_hash() == before {
            assert!(!imported, "a successful import is lost after {step} operations");
            assert_eq!(target.fetch(&device("carol", 1)).messages.len(), 1);
            outcomes[0] += 1;
        } else {
            assert_eq!(target.shard.state_hash(), source.shard.state_hash(), "at {step}");
            assert_eq!(target.fetch(&device("bob", 1)), expected);
            outcomes[1] += 1;
        }
        if imported {
            break;
        }
    }
    assert!(outcomes[0] > 0 && outcomes[1] > 0, "{outcomes:?}");
}

/// A new leader truncates an old leader's entries, and then sends a snapshot. The truncation must
/// be durable before the imported state is. If it were not, a restart would apply the truncated
/// entries to the imported state.
#[test]
fn truncated_entries_do_not_return_after_an_import_and_a_power_cut() {
    let source = TestReplica::new(20, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&source], Rules::default());
    driver.propose_one(&[&source], enqueue("bob", 1, 1, "of the state"));
    let mut export = Vec::new();
    source.shard.export(&mut export).expect("export");
    let at = source.shard.applied().expect("applied");
    for step in 1.. {
        let target = TestReplica::new(step, ShardOptions::default());
        LogDriver::initialize(&[&target], Rules::default());
        let first = target.shard.applied().expect("applied");
        let older = (first.index + 1..first.index + 10).map(|index| Record::Entry {
            group: GROUP,
            log_id: LogId::new(0, index),
            payload: EntryPayload::Blank,
        });
        target.log.append_wait(older.collect()).expect("append");
        let truncated = Record::Truncate { group: GROUP, after: Some(first) };
        target.log.append(vec![truncated], Box::new(|_| ()));
        target.files.crash_at(target.files.operations() + step);
        let imported = target.shard.import(&mut &export[..]).is_ok();
        let target = target.reopen_after_power_cut();
        if target.shard.applied() == Some(at) {
            let last = target.log.group_state(GROUP).last;
            assert_eq!(last, Some(first), "power cut at operation {step}");
        }
        if imported {
            break;
        }
    }
}

#[test]
fn an_import_from_before_the_last_entry_applied_is_refused() {
    let ahead = TestReplica::new(40, options_with_purge());
    let behind = TestReplica::new(41, options_with_purge());
    let mut driver = LogDriver::initialize(&[&ahead, &behind], Rules::default());
    driver.propose_one(&[&ahead, &behind], enqueue("bob", 1, 1, "one"));
    let mut export = Vec::new();
    behind.shard.export(&mut export).expect("export");
    driver.propose_one(&[&ahead], enqueue("bob", 1, 2, "two"));
    let before = ahead.shard.state_hash();
    let refused = ahead.shard.import(&mut &export[..]).expect_err("an older export");
    assert!(matches!(refused, ImportError::Behind { .. }), "{refused}");
    assert_eq!(ahead.shard.state_hash(), before);
    assert_eq!(ahead.shard.checkpoint_meta(), None);
    // An export that ends at the last applied entry is accepted.
    behind.shard.import(&mut &export[..]).expect("import");
}

/// Recomputes the CRC of every section.
pub(super) fn with_correct_crcs(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut at = 9;
    while at < bytes.len() {
        let len = u32::from_le_bytes(bytes[at + 1..at + 5].try_into().expect("four bytes"));
        let end = at + 9 + len as usize;
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[at..at + 5]);
        crc.update(&bytes[at + 9..end]);
        let crc = crc.finalize().to_le_bytes();
        bytes[at + 5..at + 9].copy_from_slice(&crc);
        at = end;
    }
    bytes
}

#[test]
fn positions_from_after_the_last_entry_are_refused() {
    let from = TestReplica::new(42, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    let epoch = claim_reply(driver.propose_one(&[&from], claim(&device("bob", 1), 1))).epoch;
    let seq =
        enqueue_reply(driver.propose_one(&[&from], enqueue("bob", 1, 1, "one"))).stored[0].seq;
    let mut export = Vec::new();
    from.shard.export(&mut export).expect("export");
    let to = TestReplica::new(43, ShardOptions::default());
    // The search starts after the header, which contains the last position.
    let header = u32::from_le_bytes(export[10..14].try_into().expect("four bytes"));
    let users = 9 + 9 + header as usize;
    for position in [epoch, seq] {
        let found: Vec<usize> = (users..export.len() - 8)
            .filter(|at| export[*at..at + 8] == position.to_le_bytes())
            .collect();
        assert!(!found.is_empty());
        for at in found {
            let mut altered = export.clone();
            // A position in the next entry, which has not been applied.
            altered[at..at + 8].copy_from_slice(&(seq + (1 << 16)).to_le_bytes());
            let refused = to.shard.import(&mut &with_correct_crcs(altered)[..]);
            assert!(refused.is_err(), "{position} at byte {at}");
        }
    }
    assert_eq!(to.shard.applied(), None);
    to.shard.import(&mut &with_correct_crcs(export)[..]).expect("the unchanged export");
}

/// Changes an export so that the `nth` copy of message `seq` expires a day later.
fn expire_a_day_later(export: &mut [u8], seq: u64, nth: usize) {
    let is_copy = |at: &usize| export[*at..at + 8] == seq.to_le_bytes();
    let at = (0..export.len() - 8).filter(is_copy).nth(nth).expect("a copy");
    let expires_at = at + 16..at + 24;
    let before = u64::from_le_bytes(export[expires_at.clone()].try_into().expect("eight bytes"));
    export[expires_at].copy_from_slice(&(before + DAY_MS).to_le_bytes());
}

#[test]
fn copies_of_a_message_that_expire_on_different_days_keep_their_body() {
    let from = TestReplica::new(44, options_with_purge());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    driver.propose_one(&[&from], claim(&device("bob", 2), 1));
    let seq =
        enqueue_reply(driver.propose_one(&[&from], enqueue("bob", 0, 1, "to both"))).stored[0].seq;
    let neighbour = enqueue("carol", 1, 2, vec![7; 1_000]);
    let neighbour = enqueue_reply(driver.propose_one(&[&from], neighbour)).stored[0].seq;
    let mut export = Vec::new();
    from.shard.export(&mut export).expect("export");
    expire_a_day_later(&mut export, seq, 1);
    expire_a_day_later(&mut export, neighbour, 0);

    let mut to = TestReplica::new(45, options_with_purge());
    to.shard.import(&mut &with_correct_crcs(export)[..]).expect("import");
    driver.continue_after(&to);
    for round in 0..4 {
        for number in 1..=2 {
            assert_eq!(to.fetch(&device("bob", number)).messages.len(), 1, "device {number}");
        }
        if round == 1 {
            // After this ack, the body file of the second copy's day is unused.
            driver.propose_one(&[&to], ack(&device("carol", 1), 0, neighbour));
        }
        driver.propose_one(&[&to], Command::Tick);
        to.shard.checkpoint().expect("checkpoint");
        for number in 1..=2 {
            assert_eq!(to.fetch(&device("bob", number)).messages.len(), 1, "device {number}");
        }
        to.shard.export(&mut std::io::sink()).expect("all bodies are there");
        if round == 3 {
            to = to.reopen();
        }
    }
    assert_eq!(to.fetch(&device("bob", 2)).messages.len(), 1);
}

#[test]
fn one_long_lived_message_does_not_keep_the_log_long() {
    let replica = TestReplica::new(44, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], enqueue("patient", 1, 0, "for thirty days"));
    for round in 0..40_u64 {
        for step in 0..25 {
            let short = |number| {
                let number = 1 + (round * 25 + step) * 20 + number;
                let Command::Enqueue(mut c) = enqueue("busy", 1, number, vec![7; 250]) else {
                    unreachable!()
                };
                c.ttl_ms = 1_000;
                Command::Enqueue(c)
            };
            driver.propose(&[&replica], &(0..20).map(short).collect::<Vec<_>>());
            driver.now_ms += 1_000;
        }
        replica.shard.checkpoint().expect("checkpoint");
        assert!(
            total_file_bytes(&replica, "log") <= 4 * 256 * 1024,
            "the log is long in round {round}"
        );
        assert!(
            total_file_bytes(&replica, "old") <= 2 * 25 * 300,
            "body files grow in round {round}"
        );
    }
    assert_eq!(replica.fetch(&device("patient", 1)).messages[0].body, "for thirty days");
}

#[test]
fn a_body_file_that_is_mostly_unused_is_rewritten() {
    let replica = TestReplica::new(45, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for number in 0..10 {
        driver.propose_one(&[&replica], enqueue("bob", 1, number, vec![number as u8; 10_000]));
    }
    replica.shard.checkpoint().expect("checkpoint");
    assert!(total_file_bytes(&replica, "old") > 100_000);
    let page = replica.fetch(&device("bob", 1));
    driver.propose_one(&[&replica], ack(&device("bob", 1), 0, page.messages[7].seq));
    // The first checkpoint counts how much of the file is in use, the second rewrites the file.
    replica.shard.checkpoint().expect("checkpoint");
    driver.propose_one(&[&replica], enqueue("eve", 1, 100, "one more entry"));
    replica.shard.checkpoint().expect("checkpoint");
    assert!(
        total_file_bytes(&replica, "old") < 25_000,
        "{} bytes for two messages",
        total_file_bytes(&replica, "old")
    );
    assert_eq!(replica.fetch(&device("bob", 1)).messages[..], page.messages[8..]);
}

#[test]
fn files_of_the_previous_checkpoint_stay_until_the_next_one_is_durable() {
    for seed in 0..20 {
        let mut replica = TestReplica::new(seed, options_with_purge());
        let mut driver = LogDriver::initialize(&[&replica], Rules::default());
        driver.propose_one(&[&replica], enqueue("bob", 1, 1, "first"));
        replica.shard.checkpoint().expect("checkpoint");
        let bob = device("bob", 1);
        // The next checkpoint needs neither the id nor the body of the first message.
        driver.now_ms += Rules::default().dedup_horizon_ms + 1;
        driver.propose_one(&[&replica], ack(&bob, 0, u64::MAX));
        driver.propose_one(&[&replica], enqueue("bob", 1, 2, "second"));
        let hash = replica.shard.state_hash();
        // The process dies after the checkpoint has been renamed. The power is cut after the
        // restart.
        replica.files.watch(|operation| {
            operation.kind == DiskOperationKind::SyncDir && operation.path.ends_with("checkpoints")
        });
        replica.shard.checkpoint().expect_err("the disk has crashed");
        replica = replica.reopen().reopen_after_power_cut();
        assert_eq!(replica.shard.state_hash(), hash, "seed {seed}");
        assert_eq!(replica.fetch(&bob).messages[0].body, "second", "seed {seed}");
    }
}

/// A follower applies committed entries before its own log has synced them.
#[test]
fn a_checkpoint_is_never_durable_before_the_truncation_that_precedes_it() {
    let entry = |log_id| Record::Entry { group: GROUP, log_id, payload: EntryPayload::Blank };
    let outdated = LogId::new(1, 2);
    let replacement = LogId::new(2, 2);
    for operations in 1.. {
        let replica = TestReplica::new(operations, ShardOptions::default());
        LogDriver::initialize(&[&replica], Rules::default());
        replica.log.append_wait(vec![entry(outdated)]).unwrap();
        let truncation = Record::Truncate { group: GROUP, after: Some(LogId::new(1, 1)) };
        replica.log.append(vec![truncation, entry(replacement)], Box::new(|_| {}));
        replica.shard.apply(replacement, &EntryPayload::Blank).unwrap();

        replica.files.crash_at(replica.files.operations() + operations);
        let is_complete = replica.shard.checkpoint().is_ok();
        let replica = replica.reopen_after_power_cut();
        let applied = replica.shard.applied();
        let last = replica.log.group_state(GROUP).last;
        assert!(applied <= last, "crash at {operations}: {applied:?} is ahead of {last:?}");
        if is_complete {
            assert_eq!(applied, Some(replacement));
            break;
        }
    }
}
