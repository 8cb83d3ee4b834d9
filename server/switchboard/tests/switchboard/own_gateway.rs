//! The directory of the SDK beside the normal gateway and chat, and under the roles of certificates.

use std::{path::Path, time::SystemTime};

use axum::{Json, Router, routing::post};
use serde_json::{Value, json};
use switchboard_api::v1::{DeviceRef, stat_request};
use switchboard_device::{Device, DeviceOptions, Event, Incoming, Outgoing, new_message_id};
use switchboard_harness::{TIMEOUT, free_address};
use switchboard_replicated::{ClusterOptions, ReplicatedStore};
use switchboard_sdk::{
    Client, ClientOptions, Credentials, DirectoryError, MessageKind,
    directory::{ConnectionEnd, SYSTEM_USER},
};
use tokio::{net::TcpListener, sync::mpsc, time::timeout};

use crate::{
    directory_process::DirectoryChild,
    support::{DevServer, run_successfully},
};

async fn in_time<T>(call: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, call).await.expect("no result in time")
}

async fn receive(events: &mut mpsc::Receiver<Event>) -> Incoming {
    loop {
        if let Event::Message(message) = in_time(events.recv()).await.unwrap() {
            return message;
        }
    }
}

/// Returns the URL of a webhook, and the requests that it gets.
async fn start_webhook() -> (String, mpsc::UnboundedReceiver<Value>) {
    let (sender, requests) = mpsc::unbounded_channel();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let record = async move |Json(request): Json<Value>| drop(sender.send(request));
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(record))).into_future());
    (url, requests)
}

async fn start_with_webhook(dir: &Path) -> (DevServer, mpsc::UnboundedReceiver<Value>) {
    let (webhook, wake_ups) = start_webhook().await;
    let secret = dir.join("secret");
    std::fs::write(&secret, "a secret of more than thirty-two bytes").unwrap();
    let flags = ["--push-webhook", &webhook, "--push-secret-file", secret.to_str().unwrap()];
    (DevServer::start_with(&dir.join("data"), &flags), wake_ups)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_token_from_the_pipe_wakes_its_device_until_it_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (dev, mut wake_ups) = start_with_webhook(dir.path()).await;
    let address = dev.address("store-grpc");
    let mut child = DirectoryChild::start(&["--store", &address]).await;
    for (connection, push_token) in [(1, Some("token of bob")), (2, None)] {
        child.connect(connection, "bob", push_token).await;
        child.call(json!({"type": "close", "connection": connection}), "ended").await;
    }
    child.connect(3, "alice", None).await;
    let id = uuid::Uuid::new_v4().to_string();
    let send = json!({"type": "send", "connection": 3, "id": id, "to": "bob", "text": ""});
    child.call(send, "sent").await;
    let request = in_time(wake_ups.recv()).await.unwrap();
    assert_eq!(request["wake_ups"][0]["push_token"], "token of bob");

    child.connect(4, "bob", Some("")).await;
    let client = Client::connect(&[address], ClientOptions::default()).unwrap();
    let device = Some(DeviceRef { user: "bob".into(), device: 1 });
    let stored = client.stat(vec![stat_request::Item { device, with_push_token: true }]).await;
    assert_eq!(stored.unwrap()[0].push_token, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_wakes_a_device_with_an_unread_message_and_resumes_no_tab() {
    let dir = tempfile::tempdir().unwrap();
    let open_gateway = async |dev: &DevServer| {
        let client = Client::connect(&[dev.address("store-grpc")], ClientOptions::default());
        client.unwrap().directory().gateway("own").await.unwrap()
    };
    let login = SystemTime::now();
    let lost = DevServer::start(&dir.path().join("lost"));
    let gateway = open_gateway(&lost).await;
    let _phone = gateway.connect_with_push_token(("bob", 2), login, "token of bob").await.unwrap();
    let tab = gateway.connect_shared("alice", login).await.unwrap();
    tab.send(1, "bob", "unread").await.unwrap();
    let backup = dir.path().join("backup.sbb").display().to_string();
    run_successfully(["backup", "create", &backup, "--store", &lost.address("store-grpc")]);
    drop(lost);

    let data = dir.path().join("data").display().to_string();
    run_successfully(["backup", "restore", &backup, "--data", &data]);
    let (restored, mut wake_ups) = start_with_webhook(dir.path()).await;
    let request = in_time(wake_ups.recv()).await.unwrap();
    assert_eq!(request["wake_ups"][0]["push_token"], "token of bob");

    let gateway = open_gateway(&restored).await;
    let tab = gateway.resume_shared("alice", tab.device().device, login).await.unwrap();
    assert!(!tab.is_resumed());
    let phone = gateway.connect(("bob", 2), login).await.unwrap();
    assert_eq!(in_time(phone.next()).await.unwrap().unwrap().body(), "unread");
    tab.send(2, "bob", "new").await.unwrap();
    assert_eq!(in_time(phone.next()).await.unwrap().unwrap().body(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn devices_of_both_gateways_exchange_messages_and_a_sleeping_one_is_woken() {
    let dir = tempfile::tempdir().unwrap();
    let (dev, mut wake_ups) = start_with_webhook(dir.path()).await;
    let client = Client::connect(&[dev.address("store-grpc")], ClientOptions::default()).unwrap();
    let directory = client.directory();
    let gateway = directory.gateway("own").await.unwrap();
    let alice = gateway.connect(("alice", 1), SystemTime::now()).await.unwrap();
    let start_device = |user: &'static str| {
        let mut options =
            DeviceOptions::new(user, 1, vec![dev.address("gateway-tcp").parse().unwrap()]);
        options.push_token = format!("token of {user}");
        Device::start(options)
    };

    let (bob, mut events) = start_device("bob");
    let message_id = new_message_id();
    let hello = Outgoing {
        message_id,
        to_user: "alice".into(),
        to_device: 0,
        ttl_ms: 0,
        body: "hello".into(),
    };
    in_time(bob.send(hello)).await.unwrap();
    let message = in_time(alice.next()).await.unwrap().unwrap();
    assert_eq!((message.id().to_be_bytes(), &message.body()[..]), (message_id, &b"hello"[..]));
    alice.send(1, "bob", "answer").await.unwrap();
    assert_eq!(receive(&mut events).await.body, "answer");
    let receipt = in_time(alice.next()).await.unwrap().unwrap();
    assert_eq!(receipt.kind(), MessageKind::Receipt);

    let mut watch = directory.watch(["bob"]).await.unwrap();
    assert!(in_time(watch.next()).await.unwrap().is_online());
    bob.shutdown().await;
    while in_time(watch.next()).await.unwrap().is_online() {}
    directory.send((SYSTEM_USER, 1), 2, "bob", "wake up").await.unwrap();
    let request = in_time(wake_ups.recv()).await.unwrap();
    assert_eq!(request["wake_ups"][0]["push_token"], "token of bob");

    let (_alice_elsewhere, mut events) = start_device("alice");
    assert_eq!(in_time(alice.ended()).await, ConnectionEnd::Replaced);
    assert_eq!(receive(&mut events).await.body, "hello", "it was never acknowledged");
}

fn issue_certificate(dir: &Path, name: &str, roles: &str) -> [std::path::PathBuf; 3] {
    run_successfully(["cert", "issue", name, "--role", roles, "--dir", dir.to_str().unwrap()]);
    ["ca.pem".to_owned(), format!("{name}.pem"), format!("{name}.key")].map(|file| dir.join(file))
}

#[track_caller]
fn assert_needs_role<T: std::fmt::Debug>(result: Result<T, DirectoryError>, role: &str) {
    let error = result.unwrap_err();
    assert!(matches!(error, DirectoryError::Rejected { .. }), "{error}");
    assert!(error.to_string().contains(&format!("needs the role {role}")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_cannot_revoke_or_erase_and_a_program_with_a_node_can() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    run_successfully(["cert", "init", "--dir", certs.to_str().unwrap()]);
    let [ca, certificate, key] = issue_certificate(&certs, "node", "node");
    let options = ClusterOptions::new(1, dir.path().join("data"), [(1, free_address())]);
    let store = ReplicatedStore::start(options.certificates(ca, certificate, key)).await.unwrap();
    let connect_as = |name: &str, roles: &str| {
        let [ca, certificate, key] = issue_certificate(&certs, name, roles);
        let credentials = Credentials::load(&ca, &certificate, &key).unwrap();
        let options = ClientOptions::default().with_credentials(credentials).with_deadline(TIMEOUT);
        Client::connect(&[store.address().to_string()], options).unwrap().directory()
    };

    let own = connect_as("own", "gateway,chat");
    let gateway = own.gateway("own").await.unwrap();
    let bob = gateway.connect(("bob", 1), SystemTime::now()).await.unwrap();
    assert_needs_role(own.revoke("bob").await, "operator");
    assert_needs_role(own.erase("bob").await, "operator");

    let back_end = connect_as("back-end", "chat");
    assert_needs_role(back_end.gateway("other").await, "gateway");
    assert!(back_end.watch(["bob"]).await.unwrap().next().await.unwrap().is_online());
    back_end.send((SYSTEM_USER, 1), 1, "bob", "hello").await.unwrap();
    bob.ack(&in_time(bob.next()).await.unwrap().unwrap()).await.unwrap();

    let application = connect_as("application", "application");
    assert_needs_role(application.send(("ann", 1), 1, "bob", "").await, "chat");
    assert_needs_role(application.locate("bob").await, "gateway");
    assert_needs_role(application.watch(["bob"]).await, "chat");

    let inside = store.directory();
    let _ann = inside
        .gateway("inside")
        .await
        .unwrap()
        .connect(("ann", 1), SystemTime::now())
        .await
        .unwrap();
    inside.revoke("bob").await.unwrap();
    assert_eq!(in_time(bob.ended()).await, ConnectionEnd::Revoked);
    store.close().await.unwrap();
}
