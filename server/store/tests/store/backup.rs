//! Backups under load, restores into a new cluster, and verification.

use std::io::Read;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use switchboard_api::v1::{self, ItemStatus, backup_response::Content, register_request::Kind};
use switchboard_engine::internal::backup::{BackupWriter, Manifest, Part};
use switchboard_engine::{LogId, internal::Position};
use switchboard_store::{BackupContents, RestoreError, RestoreOptions, restore};

use crate::harness::{TestStore, assert_status, config, device, message, start};

const USERS: u64 = 40;

fn user(n: u64) -> String {
    format!("user-{n}")
}

/// Makes a backup file as `switchboard backup create` does.
pub(crate) async fn back_up(store: &mut TestStore) -> Vec<u8> {
    let stream =
        store.cluster.backup(v1::BackupRequest::default()).await.expect("the backup begins");
    let mut stream = stream.into_inner();
    let mut next =
        async || stream.message().await.expect("the stream continues").and_then(|m| m.content);
    let Some(Content::Manifest(sent)) = next().await else { panic!("the manifest is first") };
    let manifest = Manifest {
        cluster_id: sent.cluster_id[..].try_into().expect("16 bytes"),
        shards: sent.shards,
        created_at_ms: sent.created_at_ms,
        made_by: sent.version,
    };
    let mut bytes = Vec::new();
    let mut backup =
        BackupWriter::with_groups(&mut bytes, &manifest, &sent.cell_groups).expect("memory");
    while let Some(content) = next().await {
        let written = match content {
            Content::Part(part) => backup.begin_part(&Part {
                group: part.group,
                at: LogId::new(part.term, part.index),
                generation: part.generation.try_into().expect("7 bits"),
            }),
            Content::Chunk(chunk) => backup.write_part(&chunk),
            Content::End(_) => backup.end_part(),
            Content::Manifest(_) => panic!("a second manifest"),
        };
        written.expect("memory");
    }
    backup.finish().expect("memory");
    bytes
}

pub(crate) fn restore_into(
    bytes: &[u8],
    data: &Path,
) -> Result<switchboard_store::RestoredCluster, RestoreError> {
    let options = RestoreOptions { data_dir: data.to_owned(), node_id: 1, generation: None };
    let bytes: Arc<[u8]> = bytes.into();
    let open = || Ok(Box::new(std::io::Cursor::new(bytes.clone())) as Box<dyn Read>);
    restore(open, &options, |_| {}).map(|(restored, _)| restored)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_restores_every_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("old")).await;
    let gateway = store.register("gateway-1", Kind::Gateway).await;
    for n in 0..USERS * 5 {
        let item = message("alice", &user(n % USERS), n, format!("body {n}").as_bytes());
        assert_status(store.enqueue(item).await.status, ItemStatus::Ok);
    }
    store.claim(gateway, device("user-1", 1), 1).await;

    // Other users get messages during the backup.
    let stop = Arc::new(AtomicBool::new(false));
    let loading = {
        let mut mailboxes = store.mailboxes.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            for n in 1_000_000.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let items = vec![message("alice", &format!("other-{}", n % 50), n, b"load")];
                mailboxes.enqueue(v1::EnqueueRequest { items }).await.expect("answered");
            }
        })
    };
    let bytes = back_up(&mut store).await;
    stop.store(true, Ordering::Relaxed);
    loading.await.unwrap();

    let mut before = Vec::new();
    for n in 0..USERS {
        before.push(store.fetch(device(&user(n), 1)).await.messages);
    }
    // This message and this registration are not in the backup. The restored cluster must assign
    // higher positions than these two writes had.
    let last = store.enqueue(message("alice", "user-0", 7_777_777, b"lost")).await;
    let last_seq = last.stored[0].seq;
    let later = store.register("gateway-1", Kind::Gateway).await;
    store.server.shutdown().await;

    let parts = BackupContents::read(&mut &bytes[..], |_| {}).expect("sound").groups;
    assert_eq!(parts.len(), 5);
    let data = dir.path().join("new");
    let generation = restore_into(&bytes, &data).expect("restored").generation;
    let refused = restore_into(&bytes, &data);
    assert!(matches!(refused, Err(RestoreError::NotEmpty { .. })), "{refused:?}");

    let mut store = start(&data).await;
    for (n, before) in (0..USERS).zip(&before) {
        assert_eq!(&store.fetch(device(&user(n), 1)).await.messages, before, "user {n}");
    }
    // A restore ends all incarnations of the old cluster.
    assert_eq!(store.locate(b"user-1").await.sessions, []);
    let again = store.register("gateway-1", Kind::Gateway).await;
    assert!(again.0 == gateway.0 && again.1 > later.1, "{again:?} after {later:?}");
    let next = store.enqueue(message("alice", "user-0", 8_888_888, b"next")).await;
    assert!(next.stored[0].seq > last_seq);
    assert_eq!(Position::clamped(next.stored[0].seq).generation(), generation);
    // Duplicates of restored messages are detected.
    let repeated = store.enqueue(message("alice", "user-0", 0, b"body 0")).await;
    assert_status(repeated.status, ItemStatus::Duplicate);
    store.server.shutdown().await;
    // The restored cluster survives a restart.
    let mut store = start(&data).await;
    assert_eq!(store.fetch(device("user-0", 1)).await.messages.len(), 6);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_rise_and_devices_notice_each_restore_in_any_order_of_backups() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("first")).await;
    let mut backups = Vec::new();
    let mut highest = 0;
    let mut generations = Vec::new();
    for (life, next_backup) in [0, 1, 0, 2, 0].into_iter().enumerate() {
        let gateway = store.register("gateway-1", Kind::Gateway).await;
        let claimed = store.claim(gateway, device("bob", 1), 1).await;
        assert!(claimed.epoch > highest, "life {life}: {} after {highest}", claimed.epoch);
        let generation = claimed.mailbox_history.expect("the format has it").generation;
        assert!(!generations.contains(&generation), "{generation} after {generations:?}");
        generations.push(generation);
        let request = v1::FetchRequest {
            device: Some(device("bob", 1)),
            min_position: highest,
            ..<_>::default()
        };
        store.mailboxes.fetch(request).await.expect("an earlier position is known");

        backups.push(back_up(&mut store).await);
        highest = store.enqueue(message("alice", "bob", life as u64, b"lost")).await.stored[0].seq;
        store.server.shutdown().await;
        let data = dir.path().join(life.to_string());
        restore_into(&backups[next_backup], &data).expect("restored");
        store = start(&data).await;
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_generation_is_used_if_it_is_above_that_of_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("old")).await;
    let bytes = back_up(&mut store).await;
    store.server.shutdown().await;
    let data_dir = dir.path().join("new");
    let restore_with = |generation| {
        let options = RestoreOptions { data_dir: data_dir.clone(), node_id: 1, generation };
        restore(|| Ok(Box::new(std::io::Cursor::new(bytes.clone()))), &options, |_| {})
    };
    for generation in [0, 128] {
        let refused = restore_with(Some(generation)).unwrap_err().to_string();
        assert!(refused.contains("invalid generation") && !data_dir.exists(), "{refused}");
    }
    let (restored, _) = restore_with(Some(2)).expect("restored");
    assert_eq!(restored.generation, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_is_refused_and_creates_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("old")).await;
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    let bytes = back_up(&mut store).await;
    store.server.shutdown().await;
    let data = dir.path().join("new");
    let cut = restore_into(&bytes[..bytes.len() / 2], &data).unwrap_err().to_string();
    assert!(cut.contains("damaged at byte") && cut.contains("cut off"), "{cut}");
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 3] ^= 1;
    let flipped = restore_into(&flipped, &data).unwrap_err().to_string();
    assert!(flipped.contains("at byte"), "{flipped}");
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_its_directory_and_no_node_starts_on_an_unfinished_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("old")).await;
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    let bytes = back_up(&mut store).await;
    store.server.shutdown().await;

    // Like the mount point of a new file system, which cannot be replaced.
    let volume = dir.path().join("volume");
    std::fs::create_dir_all(volume.join("lost+found")).unwrap();
    let inode = volume.metadata().unwrap().ino();
    restore_into(&bytes, &volume).expect("restored");
    assert_eq!(volume.metadata().unwrap().ino(), inode);
    let mut store = start(&volume).await;
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    store.server.shutdown().await;

    // The backup is whole when it is verified, and cut off when it is restored.
    let data = dir.path().join("unfinished");
    let options = RestoreOptions { data_dir: data.clone(), node_id: 1, generation: None };
    let mut readings = vec![bytes[..bytes.len() / 2].to_vec(), bytes];
    let open = || Ok(Box::new(std::io::Cursor::new(readings.pop().unwrap())) as Box<dyn Read>);
    restore(open, &options, |_| {}).unwrap_err();
    assert_eq!(data.metadata().unwrap().mode() & 0o077, 0, "only the owner reads messages");
    let refused = switchboard_store::start(config(&data)).await.unwrap_err();
    assert!(format!("{refused:?}").contains("RestoreUnfinished"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_verifies_its_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    let mut stream = store.cluster.verify(v1::VerifyRequest::default()).await.unwrap().into_inner();
    let mut groups = Vec::new();
    while let Some(verified) = stream.message().await.unwrap() {
        assert_eq!(verified.fault, "");
        assert!(verified.bytes > 0);
        groups.push(verified.group);
    }
    assert_eq!(groups, [1, 2, 3, 4, 0]);
    store.server.shutdown().await;
}
