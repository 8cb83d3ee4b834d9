//! Checks valid and invalid tokens with every kind of key, and with test servers that serve keys or
//! check tokens.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der},
    rsa::KeySize,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair,
    },
};
use axum::{Json, Router, http::StatusCode, routing};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_api::device::v1::{Hello, error::Code};
use tempfile::TempDir;

use super::{
    TokenVerifier,
    mint::{SigningKey, TokenRequest, to_pem},
    refusal::TokenRefusal,
    token_checker::TokenChecker,
};
use crate::{clock::unix_ms, config::GatewayConfig, limits::AUTH_KEYS_REFETCH_INTERVAL};

pub(super) const SECRET: &str = "a shared secret of more than 32 bytes";

pub(super) fn new_checker(config: &GatewayConfig) -> TokenChecker {
    TokenChecker::new(config, TokenVerifier::accept_any()).unwrap()
}

pub(super) fn hello(token: &str) -> Hello {
    Hello { user: "alice".into(), device: 1, token: token.to_owned(), ..Hello::default() }
}

pub(super) fn write_file(dir: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path
}

pub(super) fn now_s() -> u64 {
    unix_ms() / 1_000
}

fn token_request() -> TokenRequest {
    let life = Duration::from_secs(60);
    TokenRequest { user: "alice".into(), device: None, life, issuer: None, audience: None }
}

/// A token of Alice with some claims changed. `null` removes a claim.
pub(super) fn token_with(changes: &Value) -> String {
    let mut claims = json!({ "sub": "alice", "exp": now_s() + 60, "iat": now_s() });
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()).unwrap())
        .unwrap()
}

#[tokio::test]
async fn each_bad_token_is_refused_with_its_own_reason() {
    let dir = tempfile::tempdir().unwrap();
    let checker = new_checker(&GatewayConfig {
        auth_secret_file: Some(write_file(&dir, "secret", &format!("{SECRET}\n"))),
        auth_issuer: vec!["app".to_owned()],
        auth_audience: vec!["chat".to_owned()],
        ..GatewayConfig::default()
    });
    let good = json!({ "iss": "app", "aud": ["mail", "chat"], "device": 1 });
    let with = |name: &str, value: Value| {
        let mut claims = good.clone();
        claims[name] = value;
        token_with(&claims)
    };
    let valid = token_with(&good);
    let grant = checker.check(&hello(&valid)).await.unwrap();
    assert!(grant.expires_at_ms() > unix_ms() && grant.issued_at_ms > 1, "{grant:?}");

    let parts: Vec<&str> = valid.split('.').collect();
    // {"alg":"none"}
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", parts[1]);
    let other_key = EncodingKey::from_secret(b"another secret of more than 32 bytes").unwrap();
    // {"alg":"RS256"}
    let other_algorithm = format!("eyJhbGciOiJSUzI1NiJ9.{}.{}", parts[1], parts[2]);
    let claims = json!({ "sub": "alice", "exp": now_s() + 60 });
    let skew = 61;
    for (token, refusal) in [
        (String::new(), TokenRefusal::Missing),
        ("x".repeat(100_000), TokenRefusal::TooLong),
        ("opaque".to_owned(), TokenRefusal::Malformed),
        (format!("{valid}.x"), TokenRefusal::Malformed),
        (unsigned, TokenRefusal::Unsigned),
        (other_algorithm, TokenRefusal::Algorithm),
        (encode(&Header::default(), &claims, &other_key).unwrap(), TokenRefusal::Signature),
        (format!("{}.{}.{}", parts[0], parts[0], parts[2]), TokenRefusal::Signature),
        (with("sub", json!(7.5)), TokenRefusal::Claims),
        (with("exp", json!("NaN")), TokenRefusal::Claims),
        (with("sub", Value::Null), TokenRefusal::NoUser),
        (with("exp", Value::Null), TokenRefusal::NoExpiry),
        (with("iss", json!("other")), TokenRefusal::Issuer),
        (with("aud", json!("mail")), TokenRefusal::Audience),
        (with("aud", Value::Null), TokenRefusal::Audience),
        (with("sub", json!("bob")), TokenRefusal::OtherUser),
        (with("device", json!(2)), TokenRefusal::OtherDevice),
        (with("nbf", json!(now_s() + skew + 5)), TokenRefusal::NotYetValid),
        (with("iat", json!(now_s() + skew + 5)), TokenRefusal::NotYetValid),
        (with("exp", json!(now_s() + 31 * 86_400)), TokenRefusal::LifeTooLong),
        (with("exp", json!(1e300)), TokenRefusal::LifeTooLong),
        (with("iat", json!(now_s() - 30 * 86_400)), TokenRefusal::LifeTooLong),
        (with("exp", json!(now_s() - skew)), TokenRefusal::Expired),
        (with("exp", json!(-5)), TokenRefusal::Expired),
    ] {
        let shown: String = token.chars().take(80).collect();
        assert_eq!(checker.check(&hello(&token)).await, Err(refusal), "{shown}");
        assert!(token.is_empty() || !refusal.to_string().contains(&token));
    }
    // Clocks may differ by a minute.
    checker.check(&hello(&with("exp", json!(now_s() - 50)))).await.unwrap();
    checker.check(&hello(&with("nbf", json!(now_s() as f64 + 50.5)))).await.unwrap();
    // A token without `iat` counts as older than every revocation.
    let grant = checker.check(&hello(&with("iat", Value::Null))).await.unwrap();
    assert_eq!(grant.issued_at_ms, 1);
}

#[test]
fn a_token_from_the_future_may_be_tried_again() {
    assert!(!TokenRefusal::NotYetValid.retry_after().is_zero());
    assert!(TokenRefusal::Revoked.retry_after().is_zero());
}

#[test]
fn an_expired_token_has_its_own_error_code() {
    assert_eq!(TokenRefusal::Expired.code(), Code::ExpiredToken);
    assert_eq!(TokenRefusal::Signature.code(), Code::Unauthenticated);
    assert!(TokenRefusal::Revoked.to_string().starts_with("revoked token"));
}

#[tokio::test]
async fn tokens_of_all_algorithms_are_accepted_from_pem_and_jwk() {
    let dir = tempfile::tempdir().unwrap();
    let ecdsa = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let ecdsa_public = AsDer::<PublicKeyX509Der<'_>>::as_der(ecdsa.public_key()).unwrap();
    let rsa_public = AsDer::<PublicKeyX509Der<'_>>::as_der(rsa.public_key()).unwrap();
    let rsa_private = AsDer::<Pkcs8V1Der<'_>>::as_der(&rsa).unwrap();

    SigningKey::create(&dir.path().join("EdDSA.key")).unwrap();
    for (name, private, public) in [
        ("ES256", ecdsa.to_pkcs8v1().unwrap().as_ref(), ecdsa_public.as_ref()),
        ("RS256", rsa_private.as_ref(), rsa_public.as_ref()),
    ] {
        write_file(&dir, &format!("{name}.key"), &to_pem("PRIVATE", private));
        write_file(&dir, &format!("{name}.key.pub"), &to_pem("PUBLIC", public));
    }
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let names = [Algorithm::EdDSA, Algorithm::ES256, Algorithm::RS256];
    let all: String = names.iter().map(|name| read(&format!("{name:?}.key.pub"))).collect();
    let keys = write_file(&dir, "all.pem", &all);
    let by_pem = new_checker(&GatewayConfig {
        auth_keys: vec![keys.display().to_string()],
        ..GatewayConfig::default()
    });
    for algorithm in names {
        let path = dir.path().join(format!("{algorithm:?}.key"));
        let token = SigningKey::read(&path).unwrap().mint(&token_request()).unwrap();
        by_pem.check(&hello(&token)).await.unwrap();
        // The second login hits the cache of verified tokens.
        by_pem.check(&hello(&token)).await.unwrap();
        let other_device = Hello { user: "bob".into(), ..hello(&token) };
        assert_eq!(by_pem.check(&other_device).await, Err(TokenRefusal::OtherUser));

        let pem = std::fs::read(&path).unwrap();
        let key = match algorithm {
            Algorithm::EdDSA => EncodingKey::from_ed_pem(&pem),
            Algorithm::ES256 => EncodingKey::from_ec_pem(&pem),
            _ => EncodingKey::from_rsa_pem(&pem),
        };
        let jwk = serde_json::to_string(&Jwk::from_encoding_key(&key.unwrap(), algorithm).unwrap());
        let jwk = write_file(&dir, "key.jwk", &jwk.unwrap());
        let by_jwk = new_checker(&GatewayConfig {
            auth_keys: vec![jwk.display().to_string()],
            ..GatewayConfig::default()
        });
        by_jwk.check(&hello(&token)).await.unwrap();
        // A gateway refuses the private key, and its error says what to do.
        let private = vec![path.display().to_string()];
        let config = GatewayConfig { auth_keys: private, ..GatewayConfig::default() };
        let error = TokenChecker::new(&config, TokenVerifier::accept_any()).unwrap_err();
        assert!(error.to_string().contains("openssl pkey"), "{error}");
    }
}

#[tokio::test]
async fn an_rsa_key_in_pkcs_1_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let config = |path: PathBuf| GatewayConfig {
        auth_keys: vec![path.display().to_string()],
        ..GatewayConfig::default()
    };
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&rsa).unwrap();
    let private = write_file(&dir, "private", &to_pem("PRIVATE", private.as_ref()));
    let public = write_file(&dir, "public", &to_pem("RSA PUBLIC", rsa.public_key().as_ref()));
    let token = SigningKey::read(&private).unwrap().mint(&token_request()).unwrap();
    new_checker(&config(public)).check(&hello(&token)).await.unwrap();
}

#[tokio::test]
async fn a_user_id_that_is_not_text_is_encoded() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_file(&dir, "secret", SECRET);
    let user = bytes::Bytes::from_static(&[0xff, 0]);
    let request = TokenRequest { user: user.clone(), device: Some(3), ..token_request() };
    let token = SigningKey::read(&secret).unwrap().mint(&request).unwrap();
    let checker =
        new_checker(&GatewayConfig { auth_secret_file: Some(secret), ..GatewayConfig::default() });
    let hello = Hello { user, device: 3, ..hello(&token) };
    checker.check(&hello).await.unwrap();
    // The base64 form of the id is itself a valid user name, which belongs to another user.
    let text = Hello { user: "/wA=".into(), ..hello };
    assert_eq!(checker.check(&text).await, Err(TokenRefusal::OtherUser));
}

/// Serves `router` on this machine until the end of the test, and returns its address.
pub(super) async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    format!("http://{address}/")
}

/// Returns a JWKS with the public key of `key`, whose key id is `id`.
fn jwks(key: &[u8], id: &str) -> Value {
    let key = EncodingKey::from_ed_pem(key).unwrap();
    let mut jwk = serde_json::to_value(Jwk::from_encoding_key(&key, Algorithm::EdDSA).unwrap());
    jwk.as_mut().unwrap()["kid"] = json!(id);
    let encryption = json!({ "kty": "RSA", "use": "enc", "n": "AQAB", "e": "AQAB" });
    json!({ "keys": [encryption, jwk.unwrap()] })
}

/// Serves the keys of one identity provider, and counts the requests.
struct KeyServer {
    url: String,
    /// The JWKS; `None` during an outage.
    served: Arc<Mutex<Option<Value>>>,
    requests: Arc<AtomicUsize>,
}

impl KeyServer {
    async fn start(keys: Value) -> Self {
        let served = Arc::new(Mutex::new(Some(keys)));
        let requests = Arc::new(AtomicUsize::new(0));
        let current = served.clone();
        let counted = requests.clone();
        let url = serve(Router::new().fallback(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            let keys = current.lock().clone();
            async move { keys.map(Json).ok_or(StatusCode::BAD_GATEWAY) }
        }))
        .await;
        Self { url, served, requests }
    }
}

/// An Ed25519 key that puts its id into the `kid` header of the tokens that it signs.
struct NamedKey {
    id: &'static str,
    pem: Vec<u8>,
}

impl NamedKey {
    fn create(dir: &TempDir, id: &'static str) -> Self {
        let path = dir.path().join(id);
        SigningKey::create(&path).unwrap();
        Self { id, pem: std::fs::read(path).unwrap() }
    }

    fn jwks(&self) -> Value {
        jwks(&self.pem, self.id)
    }

    /// A Hello of Alice with a new token.
    fn hello(&self) -> Hello {
        self.hello_of_age(0)
    }

    /// A Hello of Alice with a token that was issued this many seconds ago.
    fn hello_of_age(&self, seconds: u64) -> Hello {
        let mut header = Header::new(Algorithm::EdDSA);
        header.kid = Some(self.id.to_owned());
        let claims = json!({ "sub": "alice", "exp": now_s() + 60, "iat": now_s() - seconds });
        hello(&encode(&header, &claims, &EncodingKey::from_ed_pem(&self.pem).unwrap()).unwrap())
    }
}

/// Advances time until a token can trigger the next key fetch.
pub(super) async fn advance_to_next_key_fetch() {
    tokio::time::pause();
    tokio::time::advance(AUTH_KEYS_REFETCH_INTERVAL).await;
    tokio::time::resume();
}

#[test]
fn a_public_key_is_not_accepted_as_a_shared_secret() {
    let dir = tempfile::tempdir().unwrap();
    let key = NamedKey::create(&dir, "one");
    let pem = std::fs::read_to_string(dir.path().join("one.pub")).unwrap();
    let jwks = key.jwks();
    for public in [
        format!("\u{feff}{pem}"),
        format!("The key of our back end:\n{pem}"),
        pem,
        format!("\u{feff}{jwks}"),
        jwks.to_string(),
        jwks["keys"][1].to_string(),
        format!("ssh-ed25519 {} alice@example.org", "A".repeat(68)),
    ] {
        let auth_secret_file = Some(write_file(&dir, "secret", &public));
        let config = GatewayConfig { auth_secret_file, ..GatewayConfig::default() };
        let error = TokenChecker::new(&config, TokenVerifier::accept_any()).unwrap_err();
        assert!(error.to_string().contains("instead of a shared secret"), "{public}: {error}");
    }
}

#[test]
fn a_syntax_error_in_a_jwks_is_reported_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_file(&dir, "keys.json", "\u{feff}{\n\n\"keys\": [],}");
    let auth_keys = vec![path.display().to_string()];
    let config = GatewayConfig { auth_keys, ..GatewayConfig::default() };
    let error = TokenChecker::new(&config, TokenVerifier::accept_any()).unwrap_err();
    assert!(error.to_string().contains("invalid JSON at line 3"), "{error}");
}

#[test]
fn a_key_in_der_does_not_sign_as_a_shared_secret() {
    let dir = tempfile::tempdir().unwrap();
    let eddsa = Ed25519KeyPair::generate().unwrap().to_pkcs8v1().unwrap();
    let ecdsa = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let rsa = AsDer::<Pkcs8V1Der<'_>>::as_der(&RsaKeyPair::generate(KeySize::Rsa2048).unwrap());
    for der in [eddsa.as_ref(), ecdsa.to_pkcs8v1().unwrap().as_ref(), rsa.unwrap().as_ref()] {
        let path = dir.path().join("key.der");
        std::fs::write(&path, der).unwrap();
        let error = SigningKey::read(&path).unwrap_err();
        assert!(error.to_string().contains("has no private key in PEM"), "{error}");
    }
}

#[tokio::test]
async fn a_back_end_may_sign_with_or_without_the_byte_order_mark_of_the_secret() {
    let dir = tempfile::tempdir().unwrap();
    let saved = format!("\u{feff}{SECRET}");
    let auth_secret_file = Some(write_file(&dir, "secret", &saved));
    let checker = new_checker(&GatewayConfig { auth_secret_file, ..GatewayConfig::default() });
    let claims = json!({ "sub": "alice", "exp": now_s() + 3_600 });
    for secret in [SECRET, &saved] {
        let token = encode(
            &Header::default(),
            &claims,
            &EncodingKey::from_secret(secret.as_ref()).unwrap(),
        );
        checker.check(&hello(&token.unwrap())).await.unwrap();
    }
}

#[tokio::test]
async fn a_new_key_of_a_url_is_loaded_by_its_first_token_even_beside_a_key_file() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = ["one", "two"].map(|id| NamedKey::create(&dir, id));
    let file = SigningKey::create(&dir.path().join("own")).unwrap().display().to_string();
    let server = KeyServer::start(one.jwks()).await;
    let auth_keys = vec![file, server.url.clone()];
    let checker = new_checker(&GatewayConfig { auth_keys, ..GatewayConfig::default() });
    checker.check(&one.hello()).await.unwrap();
    *server.served.lock() = Some(two.jwks());
    advance_to_next_key_fetch().await;
    checker.check(&two.hello()).await.unwrap();
    assert_eq!(server.requests.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_device_with_a_new_key_tries_again_after_a_stranger_or_an_outage() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, stranger] = ["one", "two", "stranger"].map(|id| NamedKey::create(&dir, id));
    let server = KeyServer::start(one.jwks()).await;
    let auth_keys = vec![server.url.clone()];
    let checker = new_checker(&GatewayConfig { auth_keys, ..GatewayConfig::default() });
    assert_eq!(checker.check(&stranger.hello()).await, Err(TokenRefusal::UnknownKey));
    *server.served.lock() = Some(two.jwks());
    // However many tokens have unknown keys, the keys are not requested again yet.
    for _ in 0..10 {
        assert_eq!(checker.check(&two.hello()).await, Err(TokenRefusal::KeyNotLoaded));
    }
    assert_eq!(server.requests.load(Ordering::Relaxed), 1);
    assert_eq!(TokenRefusal::KeyNotLoaded.code(), Code::Unavailable);
    assert!(!TokenRefusal::KeyNotLoaded.retry_after().is_zero());

    *server.served.lock() = None;
    advance_to_next_key_fetch().await;
    assert_eq!(checker.check(&two.hello()).await, Err(TokenRefusal::KeyNotLoaded));
    checker.check(&one.hello()).await.expect("the previous keys stay valid");
    *server.served.lock() = Some(two.jwks());
    advance_to_next_key_fetch().await;
    checker.check(&two.hello()).await.unwrap();
}

#[tokio::test]
async fn devices_with_a_removed_key_are_refused_even_while_the_url_is_not_asked_again() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = ["one", "two"].map(|id| NamedKey::create(&dir, id));
    let server = KeyServer::start(one.jwks()).await;
    let service = serve(Router::new().fallback(|| async { StatusCode::UNAUTHORIZED })).await;
    let auth_keys = vec![server.url.clone()];
    let by_keys = GatewayConfig { auth_keys, ..GatewayConfig::default() };
    let by_both = GatewayConfig { auth_url: Some(service), ..by_keys.clone() };
    let old = one.hello_of_age(3_600);
    for (config, refusal) in
        [(by_keys, TokenRefusal::UnknownKey), (by_both, TokenRefusal::Rejected)]
    {
        *server.served.lock() = Some(one.jwks());
        let checker = new_checker(&config);
        checker.check(&old).await.unwrap();
        *server.served.lock() = Some(two.jwks());
        advance_to_next_key_fetch().await;
        checker.check(&two.hello()).await.unwrap();
        let requests = server.requests.load(Ordering::Relaxed);
        for _ in 0..10 {
            assert_eq!(checker.check(&old).await, Err(refusal));
        }
        assert_eq!(server.requests.load(Ordering::Relaxed), requests);
        // The keys fetched earlier stay in effect while the URL is down.
        *server.served.lock() = None;
        advance_to_next_key_fetch().await;
        assert_eq!(checker.check(&old).await, Err(refusal));
    }
}

#[tokio::test]
async fn without_keys_and_without_an_answer_the_device_tries_again_later() {
    let url = serve(Router::new().fallback(async || StatusCode::BAD_GATEWAY)).await;
    let by_keys =
        new_checker(&GatewayConfig { auth_keys: vec![url.clone()], ..GatewayConfig::default() });
    let by_service =
        new_checker(&GatewayConfig { auth_url: Some(url), ..GatewayConfig::default() });
    let token = token_with(&json!({}));
    for checker in [by_keys, by_service] {
        let refusal = checker.check(&hello(&token)).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unavailable);
        assert!(!refusal.retry_after().is_zero());
    }
}

#[tokio::test]
async fn a_service_of_the_application_checks_opaque_tokens() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let url = serve(Router::new().route(
        "/",
        routing::post(move |Json(question): Json<Value>| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move {
                assert_eq!((&question["user"], &question["device"]), (&json!("alice"), &json!(1)));
                match question["token"].as_str().unwrap() {
                    "good" => Ok(Json(json!({ "sub": "alice", "exp": now_s() + 60 }))),
                    "old" => Ok(Json(json!({ "sub": "alice", "exp": now_s() - 3_600 }))),
                    "bob's" => Ok(Json(json!({ "sub": "bob", "exp": now_s() + 60 }))),
                    _ => Err(StatusCode::UNAUTHORIZED),
                }
            }
        }),
    ))
    .await;
    let dir = tempfile::tempdir().unwrap();
    let checker = new_checker(&GatewayConfig {
        auth_url: Some(url),
        auth_secret_file: Some(write_file(&dir, "secret", SECRET)),
        ..GatewayConfig::default()
    });
    assert!(checker.check(&hello("good")).await.unwrap().expires_at_ms() > unix_ms());
    checker.check(&hello("good")).await.unwrap();
    assert_eq!(requests.load(Ordering::Relaxed), 1, "the answer is remembered");
    assert_eq!(checker.check(&hello("old")).await, Err(TokenRefusal::Expired));
    assert_eq!(checker.check(&hello("bob's")).await, Err(TokenRefusal::OtherUser));
    assert_eq!(checker.check(&hello("guessed")).await, Err(TokenRefusal::Rejected));
    // A token signed by a configured key causes no request to the service.
    checker.check(&hello(&token_with(&json!({})))).await.unwrap();
    assert_eq!(requests.load(Ordering::Relaxed), 4);
}

#[tokio::test]
async fn a_changed_file_replaces_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_file(&dir, "secret", "the first secret, with more than 32 bytes");
    let checker = Arc::new(new_checker(&GatewayConfig {
        auth_secret_file: Some(secret.clone()),
        ..GatewayConfig::default()
    }));
    let token = hello(&token_with(&json!({})));
    assert_eq!(checker.check(&token).await, Err(TokenRefusal::Signature));
    let following = tokio::spawn(checker.clone().keep_keys_current(Duration::from_millis(1)));
    // A file without a key changes nothing.
    for text in ["short", SECRET] {
        tokio::time::sleep(Duration::from_millis(5)).await;
        write_file(&dir, "secret", text);
    }
    while checker.check(&token).await.is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    following.abort();
}
