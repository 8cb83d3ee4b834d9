//! What a process with the certificate of a gateway or of an application may do at a store.

use switchboard_api::v1::{
    self, ItemStatus, mailbox_service_client::MailboxServiceClient, register_request::Kind,
    value_service_client::ValueServiceClient,
};
use switchboard_process::tls::{
    CertificateAuthority, CertificateRequest, CertificateRole, CredentialFiles,
};
use switchboard_sdk::{Batch, Client, ClientOptions};
use switchboard_store::StoreConfig;
use switchboard_transport::{KeepAlive, endpoint};
use tonic::Code;

use crate::harness::{TestStore, address, assert_status, config, device, message, single};
use crate::retries::{DEADLINE, retry_unavailable};

pub(crate) fn issue(authority: &CertificateAuthority, role: CertificateRole) -> CredentialFiles {
    let name = role.as_str().to_owned();
    let hosts = vec!["127.0.0.1".to_owned()];
    let request = CertificateRequest { name, roles: vec![role], hosts, days: 1 };
    let dir = authority.certificate().parent().unwrap();
    let (certificate, key) = authority.issue(&request).unwrap().save(dir, &request.name).unwrap();
    CredentialFiles {
        cluster_ca: Some(authority.certificate().to_owned()),
        cluster_cert: Some(certificate),
        cluster_key: Some(key),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_cannot_acknowledge_or_release_without_the_epoch_of_the_session() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let credentials = issue(&authority, CertificateRole::Node);
    let config =
        StoreConfig { credentials, lease_ms: 3_600_000, ..config(&dir.path().join("data")) };
    let server = switchboard_store::start(config).await.unwrap();
    let address = address(&server, "store-grpc").to_string();
    let [as_gateway, as_chat] = [CertificateRole::Gateway, CertificateRole::Chat].map(|role| {
        let keep_alive = KeepAlive { interval: DEADLINE, timeout: DEADLINE };
        let credentials = issue(&authority, role).load().unwrap();
        endpoint(&address, DEADLINE, keep_alive, &credentials).unwrap().connect_lazy()
    });
    let mut store = TestStore::new(server, as_gateway);
    let one = store.register("one", Kind::Gateway).await;
    let two = store.register("two", Kind::Gateway).await;
    let former = store.claim(one, device("bob", 1), 1).await.epoch;
    let current = store.claim(two, device("bob", 1), 1).await.epoch;

    let request = v1::EnqueueRequest { items: vec![message("alice", "bob", 1, b"x")] };
    let refused = store.mailboxes.enqueue(request.clone()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let mut chat = MailboxServiceClient::new(as_chat);
    let sent = retry_unavailable(async || chat.enqueue(request.clone()).await).await;
    let seq = single(sent.into_inner().results).stored[0].seq;

    for epoch in [former, current + 1] {
        assert_status(store.ack(device("bob", 1), epoch, seq).await.status, ItemStatus::Fenced);
    }
    let bob = Some(device("bob", 1));
    let ack = v1::ack_request::Item { device: bob.clone(), epoch: 0, up_to_seq: seq, seqs: vec![] };
    let release = v1::release_request::Item { device: bob, epoch: 0 };
    for refused in [
        store
            .mailboxes
            .ack(v1::AckRequest { items: vec![ack], ..Default::default() })
            .await
            .unwrap_err(),
        store
            .sessions
            .release(v1::ReleaseRequest { items: vec![release], ..Default::default() })
            .await
            .unwrap_err(),
    ] {
        assert_eq!(refused.code(), Code::PermissionDenied);
        assert!(refused.message().contains("needs the role operator"), "{refused}");
    }
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);

    assert_status(store.ack(device("bob", 1), current, seq).await.status, ItemStatus::Ok);
    assert!(store.fetch(device("bob", 1)).await.messages.is_empty());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_reaches_its_values_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let credentials = issue(&authority, CertificateRole::Node);
    let config = StoreConfig { credentials, ..config(&dir.path().join("data")) };
    let server = switchboard_store::start(config).await.unwrap();
    let addresses = [address(&server, "store-grpc").to_string()];
    let connect = |role| {
        let credentials = issue(&authority, role).load().unwrap();
        let options = ClientOptions::default().with_deadline(DEADLINE);
        Client::connect(&addresses, options.with_credentials(credentials)).unwrap()
    };
    let gateway = connect(CertificateRole::Gateway).values();
    gateway.in_namespace("switchboard.upload").put("k", "v", None).await.unwrap();
    let application = connect(CertificateRole::Application);
    application.ready(DEADLINE).await.unwrap();

    let own = application.values().in_namespace("web");
    let mut watch = own.watch("").await.unwrap();
    own.apply(Batch::new().put("k", "v", None)).await.unwrap();
    own.update("k", None, |_| Some("w")).await.unwrap();
    assert_eq!(watch.wait().await.unwrap().key, b"k");
    assert_eq!(&*own.scan("", None, 9).await.unwrap()[0], b"w");
    assert_eq!(own.count().await.unwrap(), 1);
    assert_eq!(own.namespaces().await.unwrap(), [b"web"]);

    let reserved = own.in_namespace("switchboard.upload");
    let mut mixed = Batch::new();
    mixed.delete("k").in_namespace("switchboard.upload").delete("k");
    for error in [
        reserved.get("k").await.unwrap_err(),
        reserved.delete("k").await.unwrap_err(),
        reserved.scan("", None, 9).await.unwrap_err(),
        reserved.count().await.unwrap_err(),
        reserved.watch("").await.unwrap_err(),
        own.apply(&mixed).await.unwrap_err(),
        gateway.in_namespace("web").get("k").await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("needs the role operator"), "{error}");
        assert!(!error.may_have_taken_effect());
    }
    assert!(application.status().await.unwrap_err().is_rejected());

    let keep_alive = KeepAlive { interval: DEADLINE, timeout: DEADLINE };
    let node = endpoint(&addresses[0], DEADLINE, keep_alive, application.credentials()).unwrap();
    let request = v1::WatchValuesRequest { all_removals: true, ..Default::default() };
    let refused = ValueServiceClient::new(node.connect_lazy()).watch(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    server.shutdown().await;
}
