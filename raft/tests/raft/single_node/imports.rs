//! An embedded store becomes the shard of a new node.

use std::path::Path;

use switchboard_engine::internal::{fs::sim::SimFiles, owner::read_directory_kind};
use switchboard_engine::{
    DirectoryKind, Expiry, Fields, LogId, Options, Store, ValueKind,
    internal::{
        Command, EntryBuilder, EntryPayload, FieldAction, Shard, ValueKey, ValueOperation,
        WriteValue,
    },
};
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, Record, WriterMode},
};
use switchboard_raft::{Node, NodeOpenError, RestoreError, import_store};

use super::support::{START_MS, claim, device, enqueue, open_node, options, sim_disk};

const SOURCE: &str = "/store";

fn small_log() -> LogOptions {
    LogOptions { segment_bytes: 64 << 10, writer: WriterMode::Stepped, ..LogOptions::default() }
}

fn open_store(disk: &SimFiles) -> Store {
    let node = options(disk);
    let options =
        Options { files: node.files, clock: node.clock, log: small_log(), ..Options::default() };
    Store::open(SOURCE, options).unwrap()
}

fn key(name: &str) -> ValueKey {
    ValueKey::new(b"", b"", name.as_bytes()).unwrap()
}

fn fill_store(disk: &SimFiles) {
    let store = open_store(disk);
    store.put("large", [7; 9_000], None).unwrap();
    store.checkpoint().unwrap();
    store.close().unwrap();

    // A store has no calls that write hashes and sets, so this entry goes straight to its log.
    let mut entry = EntryBuilder::new(START_MS);
    for (name, kind) in [("hash", ValueKind::Hash), ("set", ValueKind::Set)] {
        let operation =
            ValueOperation::Fields(kind, FieldAction::Put, Fields::from_iter([("a", "")]));
        let write = WriteValue::new(key(name), operation, Expiry::AfterMs(60_000));
        entry.push(&Command::WriteValue(write)).unwrap();
    }
    entry.push(&claim("bob", 5)).unwrap();
    entry.push(&enqueue("bob", 1, "hello")).unwrap();
    let log = Log::open(options(disk).files, Path::new(SOURCE), small_log()).unwrap();
    let last = log.group_state(1).last.unwrap();
    let log_id = LogId::new(last.term, last.index + 1);
    let payload = EntryPayload::Commands(entry.finish());
    log.append_wait(vec![Record::Entry { group: 1, log_id, payload }]).unwrap();
}

fn import(disk: &SimFiles) -> Result<(), RestoreError> {
    let mut node = options(disk);
    node.log = small_log();
    import_store(Path::new(SOURCE), &node)
}

fn read_source(disk: &SimFiles) -> Vec<Option<Vec<u8>>> {
    let paths = disk.paths().into_iter().filter(|path| path.starts_with(SOURCE));
    paths.map(|path| disk.content(&path)).collect()
}

/// Reads the shard without a node, whose large segments would make the test slow.
fn check_contents(disk: &SimFiles) {
    let node = options(disk);
    let log = Log::open(node.files.clone(), &node.data_dir, small_log()).unwrap();
    assert!(log.group_state(1).vote.is_some());
    let shard = Shard::open(log, node.files, &node.data_dir, 1, node.shard).unwrap();
    let large = shard.load_value(shard.find_value(&key("large")).unwrap()).unwrap();
    assert_eq!(*large.unwrap(), [7; 9_000]);
    for (name, kind) in [("hash", ValueKind::Hash), ("set", ValueKind::Set)] {
        let info = shard.find_value(&key(name)).unwrap();
        assert_eq!(info.kind(), kind);
        assert_eq!(info.fields().unwrap().len(), 1);
        assert_eq!(info.expires_at_ms(), Some(START_MS + 60_000));
    }
    assert_eq!(shard.session(b"bob", 1).unwrap().connection_id, 5);
    assert_eq!(shard.fetch(&device("bob"), 0, 1, 100).unwrap().messages[0].body, "hello");
}

#[tokio::test]
async fn a_power_cut_at_any_write_of_an_import_loses_nothing() {
    for operation in 1.. {
        let disk = sim_disk(operation);
        fill_store(&disk);
        disk.power_cut();
        let source = read_source(&disk);
        disk.crash_at(disk.operations() + operation);
        // The second import replaces the first.
        let imported = import(&disk).and_then(|()| import(&disk));
        if !disk.is_down() {
            imported.unwrap();
            assert!(operation > 20);
            return;
        }
        disk.power_cut();
        match disk.content(Path::new("/data/store-import")).as_deref() {
            None => {
                let kind = read_directory_kind(&disk, Path::new("/data")).unwrap();
                assert_eq!(kind, DirectoryKind::Unused, "operation {operation}");
            }
            Some([]) => {
                let opened = Node::open(options(&disk)).await;
                assert!(matches!(opened, Err(NodeOpenError::RestoreUnfinished)), "{opened:?}");
            }
            Some(_) => check_contents(&disk),
        }
        import(&disk).unwrap();
        check_contents(&disk);
        assert!(read_source(&disk) == source, "operation {operation}");
    }
}

#[tokio::test]
async fn a_store_that_has_changed_during_an_interrupted_founding_is_refused() {
    let disk = sim_disk(1);
    fill_store(&disk);
    import(&disk).unwrap();
    let node = open_node(&disk).await;
    node.bootstrap_cluster([7; 16], 1, &[node.node_info()]).await.unwrap();
    node.shutdown().await;
    drop(node);
    import(&disk).unwrap();
    open_store(&disk).delete("large").unwrap();
    assert!(matches!(import(&disk), Err(RestoreError::StoreChanged { .. })));
}
