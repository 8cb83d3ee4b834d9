//! openraft's own storage suite against the real log store and state machine.

use std::path::Path;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{ErrorSubject, ErrorVerb, RaftLogReader as _, StorageError, ToStorageResult};
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::{
    LogId, ManualClock,
    internal::{EntryPayload, Shard, ShardOptions},
};
use switchboard_engine::{LogOptions, internal::log::Log};

use super::apply_notifier::ApplyNotifier;
use super::convert::entry_to_raft;
use super::log_store::LogStore;
use super::snapshot::SnapshotDir;
use super::state_machine::StateMachine;
use super::types::{TypeConfig, is_unreadable};
use crate::limits::HASH_INTERVAL;
use crate::replica_health::ReplicaHealth;
use crate::time::clocks::ClusterClocks;
use crate::time::log_time::LogTime;

/// Gives each test of the suite a new disk in memory.
struct SimStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for SimStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let built = build_stores().map_err(std::io::Error::other);
        let (store, machine) = built.sto_res(|| (ErrorSubject::Store, ErrorVerb::Read))?;
        Ok(((), store, machine))
    }
}

fn build_stores() -> Result<(LogStore, StateMachine), Box<dyn std::error::Error + Send + Sync>> {
    let files = Arc::new(SimFiles::new(1));
    let dir = Path::new("/data");
    let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
    let log = Log::open(files.clone(), dir, options)?;
    let shard = Shard::open(log.clone(), files.clone(), dir, 1, ShardOptions::default())?;
    let clock = Arc::new(ManualClock::at_unix_ms(1_000));
    let log_time = Arc::new(LogTime::new(Arc::new(ClusterClocks::without_peers(clock)), 0));
    let notifier = Arc::new(ApplyNotifier::new(log_time, None, None));
    let snapshots = SnapshotDir::open(files, dir, log.budget().clone())?;
    let in_use = tokio_util::task::TaskTracker::new().token();
    let shard = Arc::new(shard);
    let health = Arc::new(ReplicaHealth::new(shard.clone(), HASH_INTERVAL, Default::default()));
    let machine =
        StateMachine::new(shard, health, notifier, Arc::default(), snapshots, in_use.clone());
    Ok((LogStore::new(log, 1, in_use)?, machine))
}

#[tokio::test]
async fn the_storage_passes_openrafts_suite() {
    Suite::test_all(SimStoreBuilder).await.expect("the suite passes");
}

#[tokio::test]
async fn an_append_that_the_log_refuses_fails_at_once() {
    let (mut store, _machine) = build_stores().expect("opens");
    let blank = |index| entry_to_raft(LogId::new(1, index), EntryPayload::Blank).expect("valid");
    store.append([blank(1)], IOFlushed::noop()).await.expect("accepted");
    store.append([blank(3)], IOFlushed::noop()).await.expect_err("entry 2 is missing");
}

#[tokio::test]
async fn replication_gets_a_stand_in_for_a_missing_entry_and_never_an_empty_result() {
    let (mut store, _machine) = build_stores().expect("opens");
    let blank = entry_to_raft(LogId::new(1, 1), EntryPayload::Blank).expect("valid");
    store.append([blank], IOFlushed::noop()).await.expect("accepted");
    for (start, is_missing) in [(0, true), (1, false), (2, true)] {
        let entries = store.limited_get_log_entries(start, 3).await.expect("no error");
        assert_eq!(entries[0].log_id.index, start);
        assert_eq!(is_unreadable(&entries[0]), is_missing);
    }
}
