//! Sends Web Push requests to local push services over HTTPS, and decrypts them as a browser does.

#[path = "../../tests/chat/receiver/push_service.rs"]
mod push_service;

use std::{io::Write as _, sync::Arc};

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use axum::http::StatusCode;
use push_service::PushService;
use switchboard_api::v1::DeviceRef;
use switchboard_sdk::{Client, ClientOptions};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

use super::{
    channel_queues::{ChannelQueues, open_channels},
    http_sender::unix_time_s,
    push_token::PushToken,
    schedule::DueDevice,
    shared_schedule::SharedSchedule,
    web_push::{WebPushRequest, decrypt},
};
use crate::{config::PushConfig, limits::WAKE_UPS_QUEUED_MAX};

const AUTH: [u8; 16] = [7; 16];

/// The Web Push channels to some push services, with their schedule, tasks and files.
struct WebPushChannels {
    hosts: Vec<String>,
    queues: ChannelQueues,
    schedule: Arc<SharedSchedule>,
    tasks: TaskTracker,
    browser_key: PrivateKey,
    /// Stands in for the store: accepts connections and never answers.
    _store: TcpListener,
    _files: [NamedTempFile; 2],
}

fn write_temp_file(text: &str) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

impl WebPushChannels {
    async fn open(service: &PushService, hosts: Vec<String>) -> Self {
        let vapid = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let files =
            [write_temp_file(&vapid.serialize_pem()), write_temp_file(&service.certificate_pem)];
        let config = PushConfig {
            vapid_key_file: Some(files[0].path().to_owned()),
            vapid_subject: "mailto:ops@example.org".to_owned(),
            web_push_hosts: hosts.clone(),
            ca_file: Some(files[1].path().to_owned()),
            backoff_ms: 1,
            // No request times out while a test waits for another one.
            timeout_ms: 60_000,
            ..PushConfig::default()
        };
        let store = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = store.local_addr().unwrap().to_string();
        let client = Client::connect(&[address], ClientOptions::default()).unwrap();
        let schedule = Arc::new(SharedSchedule::new(&config));
        let tasks = TaskTracker::new();
        let queues = open_channels(&config, &schedule, &client, &tasks).unwrap().unwrap();
        assert!(queues.webhook.is_none());
        let browser_key = PrivateKey::generate(&ECDH_P256).unwrap();
        Self { hosts, queues, schedule, tasks, browser_key, _store: store, _files: files }
    }

    /// Queues a wake-up for a subscription. Returns false if the queue of its service is full.
    fn push(&self, push_token: &str, expires_at_ms: u64) -> bool {
        let PushToken::WebPush { service, subscription } =
            PushToken::parse(push_token, &self.hosts)
        else {
            panic!("{push_token}");
        };
        let due = DueDevice { device: DeviceRef { user: "bob".into(), device: 1 }, failures: 0 };
        let push_token = push_token.to_owned();
        let request = WebPushRequest { due, push_token, subscription, messages: 3, expires_at_ms };
        self.queues.web_push[service].push(request).is_ok()
    }
}

#[tokio::test]
async fn a_browser_can_decrypt_the_requests_and_each_is_sent_once() {
    let mut service = PushService::start().await;
    let channels = WebPushChannels::open(&service, vec![service.host.clone()]).await;
    let token = service.subscription("one", &channels.browser_key, AUTH);
    let expires_at_ms = (unix_time_s() + 1_000) * 1_000;
    assert!(channels.push(&token, expires_at_ms));
    let request = service.next().await;
    assert_eq!(request.headers["content-encoding"], "aes128gcm");
    assert_eq!(request.headers["urgency"], "high");
    assert_eq!(request.headers["topic"], "wake-up");
    let ttl: u64 = request.headers["ttl"].to_str().unwrap().parse().unwrap();
    assert!((900..=1_000).contains(&ttl), "{ttl}");
    assert!(request.headers["authorization"].to_str().unwrap().starts_with("vapid t="));
    assert_eq!(decrypt(&channels.browser_key, AUTH, &request.body), br#"{"messages":3}"#);
    let WebPushChannels { queues, tasks, .. } = channels;
    drop(queues);
    tasks.close();
    tasks.wait().await;
    assert!(service.requests.try_recv().is_err(), "a request was repeated");
}

#[tokio::test]
async fn a_temporary_refusal_is_scheduled_again_and_a_refusal_of_the_key_is_not() {
    let mut service = PushService::start().await;
    let channels = WebPushChannels::open(&service, vec![service.host.clone()]).await;
    let token = service.subscription("one", &channels.browser_key, AUTH);
    service.answers.lock().extend([StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS]);
    for _ in 0..2 {
        assert!(channels.push(&token, 0));
        service.next().await;
    }
    let due = channels.schedule.next_due().await;
    assert_eq!(due.iter().map(|due| due.failures).collect::<Vec<_>>(), [1]);
}

#[tokio::test]
async fn a_push_service_that_does_not_answer_delays_no_other() {
    let mut service = PushService::start().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_host = format!("localhost:{}", silent.local_addr().unwrap().port());
    let hosts = vec![silent_host.clone(), service.host.clone()];
    let channels = WebPushChannels::open(&service, hosts).await;
    let token = service.subscription("one", &channels.browser_key, AUTH);
    let unanswered = token.replace(&service.host, &silent_host);
    let queued = (0..2 * WAKE_UPS_QUEUED_MAX).take_while(|_| channels.push(&unanswered, 0)).count();
    assert!(queued < 2 * WAKE_UPS_QUEUED_MAX, "the queue has a bound");
    assert!(channels.push(&token, 0));
    assert_eq!(service.next().await.browser, "one");
}
