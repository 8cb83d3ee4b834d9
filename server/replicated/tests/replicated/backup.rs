//! A copy backs up its cluster.

use std::{fs::File, io::Read};

use switchboard_api::v1::NodeInfo;
use switchboard_process::tls::{
    CertificateAuthority, CertificateRequest, CertificateRole, CredentialFiles,
};
use switchboard_raft::{RestoreOptions, restore};
use switchboard_replicated::BackupFileError;
use switchboard_sdk::{Client, ClientOptions};

use crate::copies::{Copies, HOUR, close_all, read, start_all, wait_until};

#[tokio::test]
async fn a_backup_overwrites_nothing_and_a_failed_one_leaves_no_file() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    let dir = tempfile::tempdir().unwrap();
    store.backup(dir.path().join("monday")).await.unwrap();
    for name in ["monday", "missing/monday"] {
        let error = store.backup(dir.path().join(name)).await.unwrap_err();
        assert!(matches!(error, BackupFileError::File { .. }), "{error}");
    }
    store.backup(dir.path().join("tuesday")).await.unwrap();
    store.clone().close().await.unwrap();
    let error = store.backup(dir.path().join("wednesday")).await.unwrap_err();
    assert!(matches!(error, BackupFileError::Cluster { .. }), "{error}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_with_and_without_shards_make_whole_backups_with_the_certificate_of_a_node() {
    let copies = Copies::new(2);
    let dir = copies.root.path().join("certs");
    let authority = CertificateAuthority::create(&dir, "test", 1).unwrap();
    let issue = |name: &str, role| {
        let hosts = vec!["127.0.0.1".into()];
        let request = CertificateRequest { name: name.into(), roles: vec![role], hosts, days: 1 };
        authority.issue(&request).unwrap().save(&dir, name).unwrap()
    };
    let (cert, key) = issue("node", CertificateRole::Node);
    let [first, second] = [copies.options_alone(1), copies.options(2).join(true)]
        .map(|options| options.certificates(authority.certificate(), &cert, &key));
    let [one] = start_all([first]).await;
    let (cert, key) = issue("operator", CertificateRole::Operator);
    let files = CredentialFiles {
        cluster_ca: Some(authority.certificate().into()),
        cluster_cert: Some(cert),
        cluster_key: Some(key),
    };
    let options = ClientOptions::default().with_credentials(files.load().unwrap());
    let operator = Client::connect(&[one.address().to_string()], options).unwrap();
    let node = NodeInfo { node_id: 2, address: copies.peers[1].1.to_string() };
    let add = async || operator.add_node(node.clone(), "", false).await.is_ok();
    let ([two], ()) = tokio::join!(start_all([second]), wait_until("copy 2 is added", add));
    let keys = ["a", "b", "c", "d", "e", "f"];
    for key in keys {
        two.put(key, key, HOUR).await.unwrap();
    }

    for store in [one.clone(), two.clone()] {
        let restored = Copies::new(1);
        let file = restored.root.path().join("backup.sbb");
        let target = file.clone();
        tokio::spawn(async move { store.backup(target).await }).await.unwrap().unwrap();
        let options = RestoreOptions { data_dir: restored.dir(1), node_id: 1, generation: None };
        restore(|| Ok(Box::new(File::open(&file)?) as Box<dyn Read>), &options, |_| {}).unwrap();
        let [node] = restored.start([1]).await;
        for key in keys {
            assert_eq!(read(&node, key).await.as_deref(), Some(key));
        }
        node.close().await.unwrap();
    }
    close_all([one, two]).await;
}
