//! Sends wake-ups to imitations of APNs and FCM, which follow the documents of these services.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der},
    rsa::KeySize,
    signature::{KeyPair as _, RsaKeyPair},
};
use axum::{
    Router,
    extract::ConnectInfo,
    http::{StatusCode, Version, request::Parts},
};
use jsonwebtoken::{Algorithm, DecodingKey, TokenData, Validation};
use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_api::v1::DeviceRef;
use switchboard_process::http_client::tls_config;

use super::*;
use crate::{
    config::{ApnsConfig, FcmConfig, PushConfig},
    notifier::{http_sender::RequestOutcome, schedule::DueDevice},
};

const UNANSWERED_TOKEN: &str = "dead";
const NOW_S: u64 = 1_800_000_000;

/// A push service, and Google's server for access tokens at `/token`.
#[derive(Default)]
struct Service {
    /// The answer to wake-ups.
    answer: (u16, String),
    token_refusal: Option<(u16, String)>,
    requests: Vec<(Parts, String)>,
    token_requests: Vec<String>,
}

struct Channel {
    sender: NativeSender,
    service: Arc<Mutex<Service>>,
    public_key: DecodingKey,
    url: String,
}

async fn start_service(accepted: &str) -> (Arc<Mutex<Service>>, String) {
    let service = Service { answer: (200, accepted.to_owned()), ..Service::default() };
    let service = Arc::new(Mutex::new(service));
    let state = service.clone();
    let answer = async move |head: Parts, body: String| {
        if head.uri.path().ends_with(UNANSWERED_TOKEN) {
            std::future::pending::<()>().await;
        }
        let mut service = state.lock();
        let (status, body) = if head.uri.path() == "/token" {
            service.token_requests.push(body);
            let token = format!("token-{}", service.token_requests.len());
            let granted = json!({ "access_token": token, "expires_in": 3_599 }).to_string();
            service.token_refusal.clone().unwrap_or((200, granted))
        } else {
            service.requests.push((head, body));
            service.answer.clone()
        };
        let wait_s = if body.contains("wait long") { "120" } else { "1" };
        (StatusCode::from_u16(status).unwrap(), [("retry-after", wait_s)], body)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let routes = Router::new().fallback(answer).into_make_service_with_connect_info::<SocketAddr>();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    (service, url)
}

impl Channel {
    async fn apns(background: bool) -> Self {
        let (service, url) = start_service("").await;
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let apns = ApnsConfig {
            key_id: "ABC123DEFG".to_owned(),
            team_id: "DEF123GHIJ".to_owned(),
            topic: "org.example.chat".to_owned(),
            url: Some(url.clone()),
            background,
            ..ApnsConfig::default()
        };
        let config = PushConfig { apns, ..PushConfig::default() };
        let sender =
            ApnsSender::new(&config, key.serialize_pem().as_bytes(), tls_config([]).unwrap());
        let public_key = DecodingKey::from_ec_der(key.public_key_raw());
        Self { sender: NativeSender::Apns(sender.unwrap().into()), service, public_key, url }
    }

    async fn fcm() -> Self {
        let (service, url) = start_service(r#"{"name":"projects/shop/messages/1"}"#).await;
        let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&key).unwrap();
        let account = json!({
            "type": "service_account",
            "project_id": "shop",
            "private_key_id": "key-1",
            "private_key": rcgen::KeyPair::try_from(private.as_ref()).unwrap().serialize_pem(),
            "client_email": "push@shop.test",
            "token_uri": format!("{url}/token"),
        });
        let fcm = FcmConfig { url: Some(url.clone()), ..FcmConfig::default() };
        let config = PushConfig { fcm, ..PushConfig::default() };
        let file = format!("\u{feff}{account}");
        let sender = FcmSender::new(&config, file.as_bytes(), tls_config([]).unwrap());
        let public_key = DecodingKey::from_rsa_der(key.public_key().as_ref());
        Self { sender: NativeSender::Fcm(sender.unwrap().into()), service, public_key, url }
    }

    async fn send_to(&self, device_token: &str, after_s: u64) -> PushAnswer {
        let due = DueDevice { device: DeviceRef::default(), failures: 0 };
        let push_token = format!("{}:{device_token}", self.sender.channel());
        let wake_up = WakeUp { due, push_token, messages: 3, expires_at_ms: (NOW_S + 90) * 1_000 };
        self.sender.send_at(&wake_up, NOW_S + after_s).await
    }

    /// Sends a wake-up, and returns the header `Authorization` of its request.
    async fn authorization(&self, after_s: u64) -> String {
        self.send_to("00ff", after_s).await;
        let (head, _) = self.service.lock().requests.pop().unwrap();
        head.headers["authorization"].to_str().unwrap().to_owned()
    }

    fn verify(&self, token: &str, algorithm: Algorithm) -> TokenData<Value> {
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        jsonwebtoken::decode(token, &self.public_key, &validation).unwrap()
    }
}

/// Describes an answer in the words of the manual.
fn describe(answer: &PushAnswer) -> String {
    let doubt = if answer.is_doubtful { "doubt, " } else { "" };
    match answer.outcome {
        RequestOutcome::Accepted => "sent".to_owned(),
        RequestOutcome::Gone => "forget".to_owned(),
        RequestOutcome::Refused => doubt.trim_end_matches(", ").to_owned(),
        RequestOutcome::Unauthorized => "alarm".to_owned(),
        RequestOutcome::Failed { retry_after, .. } => match retry_after.as_secs() {
            0 => format!("{doubt}repeat"),
            seconds => format!("{doubt}repeat after {seconds} s"),
        },
    }
}

/// Returns the status, the name and the action of each answer in the table of a module. A row
/// without a name stands for an answer without one.
fn documented_answers(module: &'static str) -> Vec<(u16, Option<&'static str>, &'static str)> {
    let mut answers = Vec::new();
    for row in module.lines().filter(|line| line.starts_with("//! | ")).skip(1) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let names: Vec<_> = cells[2].split('`').skip(1).step_by(2).map(Some).collect();
        for status in cells[1].split(", ") {
            let names = if names.is_empty() { &[None][..] } else { &names };
            answers.extend(names.iter().map(|name| (status.parse().unwrap(), *name, cells[3])));
        }
    }
    answers
}

#[tokio::test]
async fn every_answer_of_apns_has_its_documented_effect() {
    let apns = Channel::apns(false).await;
    let answers = documented_answers(include_str!("apns.rs"));
    assert_eq!(answers.iter().filter(|(_, reason, _)| reason.is_some()).count(), 32);
    for (status, reason, action) in answers {
        let body = reason.map(|reason| json!({ "reason": reason }).to_string());
        apns.service.lock().answer = (status, body.unwrap_or_default());
        let answer = apns.send_to("00ff", 0).await;
        assert_eq!(describe(&answer), action, "{status} {reason:?}");
        assert!(answer.text.contains(reason.unwrap_or("APNs")), "{}", answer.text);
    }
}

#[tokio::test]
async fn every_answer_of_fcm_has_its_documented_effect() {
    let fcm = Channel::fcm().await;
    let answers = documented_answers(include_str!("fcm.rs"));
    assert_eq!(answers.iter().filter(|(_, code, _)| code.is_some()).count(), 8);
    for (status, code, action) in answers {
        let kind = "type.googleapis.com/google.firebase.fcm.v1.FcmError";
        let details = Vec::from_iter(code.map(|code| json!({ "@type": kind, "errorCode": code })));
        if status != 200 {
            let error = json!({ "code": status, "message": "not for 00ff", "details": details });
            fcm.service.lock().answer = (status, json!({ "error": error }).to_string());
        }
        let answer = fcm.send_to("00ff", 0).await;
        assert_eq!(describe(&answer), action, "{status} {code:?}");
        assert!(!answer.text.contains("00ff"), "{}", answer.text);
    }
    fcm.service.lock().answer = (503, "wait long".to_owned());
    assert_eq!(describe(&fcm.send_to("00ff", 0).await), "repeat after 120 s");
    fcm.service.lock().answer = (200, "<html>".to_owned());
    assert_eq!(describe(&fcm.send_to("00ff", 0).await), "alarm");
}

#[tokio::test]
async fn every_refusal_of_an_access_token_has_its_documented_effect() {
    let fcm = Channel::fcm().await;
    let answers = documented_answers(include_str!("service_account.rs"));
    assert!(answers.len() > 5);
    for (round, (status, error, action)) in (1..).zip(answers) {
        fcm.service.lock().token_refusal = Some((status, json!({ "error": error }).to_string()));
        for _ in 0..2 {
            assert_eq!(describe(&fcm.send_to("00ff", round * 10).await), action, "{error:?}");
        }
        assert_eq!(fcm.service.lock().token_requests.len() as u64, round, "wake-ups share it");
    }
}

#[tokio::test]
async fn a_request_to_apns_has_the_form_that_apple_documents() {
    let alert =
        json!({ "alert": { "body": "New message" }, "sound": "default", "mutable-content": 1 });
    for (background, kind, priority, aps) in [
        (false, "alert", "10", alert),
        (true, "background", "5", json!({ "content-available": 1 })),
    ] {
        let apns = Channel::apns(background).await;
        assert_eq!(describe(&apns.send_to("00fF", 0).await), "sent");
        let (head, body) = apns.service.lock().requests.pop().unwrap();
        assert_eq!((head.version, head.uri.path()), (Version::HTTP_2, "/3/device/00fF"));
        let header = |name: &str| head.headers[name].to_str().unwrap();
        assert_eq!((header("apns-push-type"), header("apns-priority")), (kind, priority));
        assert_eq!(header("apns-topic"), "org.example.chat");
        assert_eq!(header("apns-expiration"), (NOW_S + 90).to_string());
        assert_eq!(body, json!({ "aps": aps, "messages": 3 }).to_string());
        let token = apns.verify(&header("authorization")["bearer ".len()..], Algorithm::ES256);
        assert_eq!(token.header.kid.as_deref(), Some("ABC123DEFG"));
        assert_eq!(token.claims, json!({ "iss": "DEF123GHIJ", "iat": NOW_S }));
    }
}

#[tokio::test]
async fn a_token_that_is_not_hexadecimal_is_not_sent_to_apns() {
    let apns = Channel::apns(false).await;
    for token in ["", "../00", "00?ff", "<00 ff>"] {
        assert_eq!(describe(&apns.send_to(token, 0).await), "doubt");
    }
    assert!(apns.service.lock().requests.is_empty());
}

#[tokio::test]
async fn requests_to_apns_share_a_connection_until_one_gets_no_answer() {
    let mut apns = Channel::apns(false).await;
    for (token, timeout_ms) in
        [("01", 60_000), ("02", 60_000), (UNANSWERED_TOKEN, 10), ("03", 60_000)]
    {
        let NativeSender::Apns(sender) = &mut apns.sender else { unreachable!() };
        sender.timeout = Duration::from_millis(timeout_ms);
        let expected = if token == UNANSWERED_TOKEN { "doubt, repeat" } else { "sent" };
        assert_eq!(describe(&apns.send_to(token, 0).await), expected);
    }
    let peer =
        |(head, _): &(Parts, String)| head.extensions.get::<ConnectInfo<SocketAddr>>().unwrap().0;
    let peers: Vec<_> = apns.service.lock().requests.iter().map(peer).collect();
    assert!(peers[0] == peers[1] && peers[1] != peers[2], "{peers:?}");
}

#[tokio::test]
async fn the_provider_token_is_renewed_after_20_to_60_minutes() {
    let apns = Channel::apns(false).await;
    let first = apns.authorization(0).await;
    assert_eq!(apns.authorization(39 * 60).await, first);
    let second = apns.authorization(40 * 60).await;
    assert_ne!(second, first);
    apns.service.lock().answer = (403, r#"{"reason":"ExpiredProviderToken"}"#.to_owned());
    for minutes in [41, 59, 60] {
        assert_eq!(apns.authorization(minutes * 60).await, second);
    }
    assert_ne!(apns.authorization(60 * 60).await, second);
}

#[tokio::test]
async fn a_request_to_fcm_has_the_form_that_google_documents() {
    let fcm = Channel::fcm().await;
    assert_eq!(describe(&fcm.send_to("a:b-c", 0).await), "sent");
    let mut service = fcm.service.lock();
    let (head, body) = service.requests.pop().unwrap();
    assert_eq!(head.uri.path(), "/v1/projects/shop/messages:send");
    assert_eq!(head.headers["authorization"], "Bearer token-1");
    let message = &serde_json::from_str::<Value>(&body).unwrap()["message"];
    assert_eq!(
        (&message["token"], &message["data"]),
        (&json!("a:b-c"), &json!({ "messages": "3" }))
    );
    assert_eq!(message["android"], json!({ "priority": "HIGH", "ttl": "90s" }));
    assert_eq!(message["apns"]["headers"]["apns-priority"], "10");
    let (grant, assertion) = service.token_requests[0].split_once("&assertion=").unwrap();
    assert_eq!(grant, "grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer");
    let claims = json!({
        "iss": "push@shop.test",
        "scope": "https://www.googleapis.com/auth/firebase.messaging",
        "aud": format!("{}/token", fcm.url),
        "iat": NOW_S,
        "exp": NOW_S + 3_600,
    });
    assert_eq!(fcm.verify(assertion, Algorithm::RS256).claims, claims);
}

#[tokio::test]
async fn the_access_token_is_renewed_before_it_expires_and_when_it_is_refused() {
    let fcm = Channel::fcm().await;
    for (after_s, token) in
        [(0, "Bearer token-1"), (3_000, "Bearer token-1"), (3_400, "Bearer token-2")]
    {
        assert_eq!(fcm.authorization(after_s).await, token);
    }
    fcm.service.lock().answer = (401, String::new());
    assert_eq!(fcm.authorization(3_400).await, "Bearer token-2");
    assert_eq!(fcm.authorization(3_400).await, "Bearer token-3");
}

#[test]
fn a_file_of_another_kind_is_refused_at_the_start() {
    let config = PushConfig::default();
    let tls = tls_config([]).unwrap();
    let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    assert!(ApnsSender::new(&config, p384.serialize_pem().as_bytes(), tls.clone()).is_err());
    let error = FcmSender::new(&config, br#"{"project_info":{}}"#, tls).err().unwrap();
    assert!(error.to_string().contains("`private_key`"), "{error}");
}
