//! What is deleted from a storage that real stores and their restored copies share.

mod storage;

use std::{io::Cursor, path::Path, time::Duration};

use switchboard_api::{
    file_storage::{BACKUP_NOTE_LIFE, backup_note_key, claim_key, note_backup},
    v1::{
        BackupRequest, ValueRef, ValueWrite, backup_response::Content,
        cluster_service_client::ClusterServiceClient, value_write,
    },
};
use switchboard_engine::{
    LogId,
    internal::backup::{BackupWriter, Manifest, Part},
};
use switchboard_sdk::ClientOptions;
use switchboard_store::{RestoreOptions, StoreServer};

use super::{deletion::tombstone_key, *};
use crate::{config::AttachmentsConfig, gateway::tests::start_store};

const HOUR: Duration = Duration::from_secs(3_600);
const WEEK: Duration = Duration::from_secs(7 * 86_400);

struct TestCluster {
    store: StoreServer,
    files: FileService,
}

fn start_service(root: &Path, client: Client) -> FileService {
    let directory = Some(root.join("files"));
    let attachments = AttachmentsConfig { directory, reserve_bytes: 0, ..<_>::default() };
    FileService::new(&GatewayConfig { attachments, ..<_>::default() }, client).unwrap()
}

impl TestCluster {
    async fn start(root: &Path, name: &str) -> Self {
        let (store, client) = start_store(&root.join(name)).await;
        Self { store, files: start_service(root, client) }
    }

    /// No gateway has registered, so the store leaves no note of this backup.
    async fn start_copy(&self, root: &Path, name: &str) -> Self {
        let address = self.store.addresses().iter().find(|it| it.0 == "store-grpc").unwrap().1;
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        let mut client = ClusterServiceClient::new(channel.connect().await.unwrap());
        let mut stream = client.backup(BackupRequest::default()).await.unwrap().into_inner();
        let manifest =
            Manifest { cluster_id: [0; 16], shards: 2, created_at_ms: 0, made_by: String::new() };
        let mut bytes = Vec::new();
        let mut backup = BackupWriter::new(&mut bytes, &manifest).unwrap();
        while let Some(message) = stream.message().await.unwrap() {
            match message.content.unwrap() {
                Content::Manifest(_) => {}
                Content::Part(it) => {
                    let at = LogId::new(it.term, it.index);
                    let generation = it.generation as u8;
                    backup.begin_part(&Part { group: it.group, at, generation }).unwrap();
                }
                Content::Chunk(chunk) => backup.write_part(&chunk).unwrap(),
                Content::End(_) => backup.end_part().unwrap(),
            }
        }
        backup.finish().unwrap();
        let options = RestoreOptions { data_dir: root.join(name), node_id: 1, generation: None };
        let open = || Ok(Box::new(Cursor::new(bytes.clone())) as Box<dyn io::Read>);
        switchboard_store::restore(open, &options, |_| {}).unwrap();
        Self::start(root, name).await
    }

    async fn write(&self, write: ValueWrite) {
        self.files.records.client.write_value(write).await.unwrap();
    }

    /// Makes the backup note or a tombstone say that its backup has this age.
    async fn set_age(&self, key: ValueRef, age: Duration) {
        let touch = ValueWrite::new(value_write::Operation::Touch, key);
        let write = touch.with_ttl(BACKUP_NOTE_LIFE - age);
        assert_ne!(self.files.records.client.write_value(write).await.unwrap().version, 0);
    }

    async fn upload(&self, id: u8) -> FileName {
        let name = FileName::new("alice".into(), &[id; 16], false).unwrap();
        self.files.create(&name, 1).await.unwrap();
        self.files.write(&name, 0, "x".into(), false).await.unwrap();
        name
    }

    async fn delete(&self, name: &FileName) {
        let operation = Operation::Delete.into();
        let id = name.id.to_vec().into();
        let request = FileRequest { operation, id, ..<_>::default() };
        self.files.answer(name.owner.clone(), request).await.unwrap();
    }

    /// Replaces Alice's recovery backup by one with this part.
    async fn replace_part(&self, id: u8) -> FileName {
        let name = FileName::new("alice".into(), &[id; 16], true).unwrap();
        self.files.write_part(&name, "x".into()).await.unwrap();
        let version = self.files.load_index(&name.owner).await.unwrap().1;
        let request = FileRequest { parts: name.id.to_vec().into(), version, ..<_>::default() };
        let response = self.files.write_index(&name.owner, request).await.unwrap();
        assert_eq!(response.outcome(), Outcome::Done);
        name
    }

    async fn is_stored(&self, name: &FileName) -> bool {
        self.files.chunks.read(name, 0).await.is_ok()
    }

    async fn has_tombstone(&self, name: &FileName) -> bool {
        self.files.records.client.get_value(tombstone_key(name)).await.unwrap().is_some()
    }

    async fn survives_sweep(&self, name: &FileName) -> bool {
        self.files.sweep().await.unwrap();
        self.is_stored(name).await
    }
}

#[tokio::test]
async fn only_the_cluster_that_owns_the_storage_sweeps_it_and_only_while_its_store_answers() {
    let root = tempfile::tempdir().unwrap();
    let owner = TestCluster::start(root.path(), "owner").await;
    let stranger = TestCluster::start(root.path(), "stranger").await;
    let file = owner.upload(1).await;
    assert!(stranger.survives_sweep(&file).await, "without a mark");
    assert!(owner.survives_sweep(&file).await);
    stranger.upload(2).await;
    assert!(stranger.survives_sweep(&file).await, "with the owner's mark");

    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let options = ClientOptions::default().with_deadline(Duration::from_millis(10));
    let cut_off = Client::connect(&[silent.local_addr().unwrap().to_string()], options).unwrap();
    start_service(root.path(), cut_off).sweep().await.unwrap_err();
    assert!(owner.survives_sweep(&file).await);

    owner.files.records.delete(&file).await.unwrap();
    assert!(!owner.survives_sweep(&file).await);
    tokio::join!(owner.store.shutdown(), stranger.store.shutdown());
}

#[tokio::test]
async fn a_restored_copy_deletes_nothing_until_it_claims_the_storage() {
    for is_marked in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let live = TestCluster::start(root.path(), "live").await;
        let old = live.upload(1).await;
        let part = live.replace_part(2).await;
        if is_marked {
            live.files.sweep().await.unwrap();
        }
        let copy = live.start_copy(root.path(), "copy").await;
        let new = live.upload(3).await;
        copy.delete(&old).await;
        copy.replace_part(4).await;
        for name in [&old, &part, &new] {
            assert!(copy.survives_sweep(name).await, "{name:?}, marked: {is_marked}");
        }
        let own = live.upload(5).await;
        live.files.records.delete(&own).await.unwrap();
        assert!(!live.survives_sweep(&own).await, "the original still owns the storage");

        copy.write(ValueWrite::put(claim_key(), "")).await;
        assert!(copy.survives_sweep(&new).await, "a newer backup may refer to it");
        assert!(live.survives_sweep(&copy.upload(6).await).await, "the original has lost it");
        copy.set_age(tombstone_key(&new), WEEK).await;
        assert!(!copy.survives_sweep(&new).await);
        tokio::join!(live.store.shutdown(), copy.store.shutdown());
    }
}

#[tokio::test]
async fn chunks_stay_until_the_last_backup_that_refers_to_them_is_old() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let deleted = cluster.upload(1).await;
    let erased = cluster.upload(2).await;
    let part = cluster.replace_part(3).await;
    cluster.write(note_backup()).await;
    cluster.delete(&deleted).await;
    cluster.files.records.delete(&erased).await.unwrap();
    let current = cluster.replace_part(4).await;
    assert!(cluster.files.read_part(&part).await.is_err(), "no device can read it");
    for name in [&deleted, &erased, &part] {
        assert!(cluster.survives_sweep(name).await, "{name:?}");
        cluster.set_age(tombstone_key(name), WEEK - HOUR).await;
        assert!(cluster.survives_sweep(name).await, "{name:?}");
        cluster.set_age(tombstone_key(name), WEEK).await;
        // Later backups do not refer to the file.
        cluster.write(note_backup()).await;
        assert!(!cluster.survives_sweep(name).await, "{name:?}");
        assert!(!cluster.has_tombstone(name).await);
    }
    assert!(cluster.is_stored(&current).await);

    cluster.set_age(backup_note_key(), WEEK).await;
    cluster.replace_part(5).await;
    assert!(!cluster.survives_sweep(&current).await, "no backup is recent");
    cluster.store.shutdown().await;
}

#[tokio::test]
async fn a_file_from_after_the_last_backup_is_deleted_at_once_unless_its_id_was_used_before() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let reused = cluster.replace_part(1).await;
    cluster.write(note_backup()).await;
    let between = cluster.replace_part(2).await;
    assert!(cluster.survives_sweep(&reused).await);

    cluster.set_age(backup_note_key(), HOUR).await;
    cluster.replace_part(1).await;
    assert!(!cluster.is_stored(&between).await);
    cluster.files.sweep().await.unwrap();
    assert!(!cluster.has_tombstone(&reused).await);
    cluster.replace_part(3).await;
    assert!(cluster.survives_sweep(&reused).await);

    let file = cluster.upload(4).await;
    cluster.delete(&file).await;
    assert!(!cluster.is_stored(&file).await);
    cluster.store.shutdown().await;
}

#[tokio::test]
async fn backups_from_before_an_upgrade_keep_their_files() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let file = cluster.upload(1).await;
    cluster.files.sweep().await.unwrap();
    // Release 0.3.0 leaves a mark, but no note.
    cluster.files.delete_value(backup_note_key()).await.unwrap();
    cluster.delete(&file).await;
    assert!(cluster.survives_sweep(&file).await);
    cluster.store.shutdown().await;
}
