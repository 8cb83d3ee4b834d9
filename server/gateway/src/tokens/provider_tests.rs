//! Checks keys and tokens in the forms in which identity providers issue them.

use std::{collections::HashMap, sync::Arc};

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der},
    hmac,
    rand::SystemRandom,
    rsa::KeySize,
    signature::{self, EcdsaKeyPair, KeyPair as _, RsaKeyPair},
};
use axum::{Json, Router, http::StatusCode, http::Uri};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_api::device::v1::{Hello, error::Code};
use switchboard_process::{
    config::ConfigSources,
    http_client::{HttpClient, tls_config},
};
use switchboard_sdk::Alarms;

use super::{
    auth_service::{AUTH_FAILURE_MEMORY, AuthService},
    key_formats::{LoginKeyFault, read_public_keys, read_shared_secret},
    mint::to_pem,
    refusal::TokenRefusal,
    tests::{
        SECRET, advance_to_next_key_fetch, hello, new_checker, now_s, serve, token_with, write_file,
    },
    token_checker::TokenChecker,
};
use crate::{clock::unix_ms, config::GatewayConfig};

/// A token that is valid for a minute, with these further claims.
fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let mut all = json!({ "sub": "alice", "iat": now_s(), "exp": now_s() + 60 });
    all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
    let message = [header, &all].map(|json| URL_SAFE_NO_PAD.encode(json.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
}

struct RsaKey(RsaKeyPair);

impl RsaKey {
    fn new() -> Self {
        Self(RsaKeyPair::generate(KeySize::Rsa2048).unwrap())
    }

    fn modulus(&self) -> Vec<u8> {
        self.0.public_key().modulus().big_endian_without_leading_zero().to_vec()
    }

    fn jwk(&self, changes: &Value) -> Value {
        let n = URL_SAFE_NO_PAD.encode(self.modulus());
        let mut jwk = json!({ "kty": "RSA", "use": "sig", "kid": "1", "n": n, "e": "AQAB" });
        jwk.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        jwk
    }

    fn token(&self, algorithm: &str, claims: &Value) -> String {
        let padding: &'static dyn signature::RsaEncoding = match algorithm {
            "RS256" => &signature::RSA_PKCS1_SHA256,
            "RS384" => &signature::RSA_PKCS1_SHA384,
            "RS512" => &signature::RSA_PKCS1_SHA512,
            "PS256" => &signature::RSA_PSS_SHA256,
            "PS384" => &signature::RSA_PSS_SHA384,
            _ => &signature::RSA_PSS_SHA512,
        };
        // Providers add fields of their own to the header, not only strings.
        token(&json!({ "alg": algorithm, "kid": "1", "ver": 1 }), claims, |message| {
            let mut signed = vec![0; self.0.public_modulus_len()];
            self.0.sign(padding, &SystemRandom::new(), message, &mut signed).unwrap();
            signed
        })
    }
}

/// Serves documents by their paths. All other paths get the status 404.
struct Provider {
    url: String,
    documents: Arc<Mutex<HashMap<String, Value>>>,
}

impl Provider {
    async fn start() -> Self {
        let documents = Arc::<Mutex<HashMap<String, Value>>>::default();
        let served = documents.clone();
        let answer = async move |uri: Uri| {
            served.lock().get(uri.path()).cloned().map(Json).ok_or(StatusCode::NOT_FOUND)
        };
        let url = serve(Router::new().fallback(answer)).await.trim_end_matches('/').to_owned();
        Self { url, documents }
    }

    /// Publishes the keys of the issuer at `path`, and returns its name.
    fn publish(&self, path: &str, keys: &[Value]) -> String {
        let issuer = format!("{}{path}", self.url);
        let base = path.trim_end_matches('/');
        let discovery = json!({ "issuer": issuer, "jwks_uri": format!("{}{base}/k", self.url) });
        self.documents.lock().extend([
            (format!("{base}/.well-known/openid-configuration"), discovery),
            (format!("{base}/k"), json!({ "keys": keys })),
        ]);
        issuer
    }
}

fn checker_with_settings(toml: &str) -> TokenChecker {
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(&dir, "gateway.toml", toml);
    new_checker(&ConfigSources::new().file(Some(&file)).load().unwrap())
}

fn checker_with_discovery(issuers: &[&str]) -> TokenChecker {
    checker_with_settings(&format!("auth_issuer = {issuers:?}\nauth_audience = 'app'"))
}

fn checker_with_file(setting: &str, content: &str, more_settings: &str) -> TokenChecker {
    let dir = tempfile::tempdir().unwrap();
    let file = write_file(&dir, "key", content);
    checker_with_settings(&format!("{setting} = {file:?}\n{more_settings}"))
}

async fn log_in(checker: &TokenChecker, user: &str, token: &str) -> Result<(), TokenRefusal> {
    checker.check(&Hello { user: user.to_owned().into(), ..hello(token) }).await.map(|_| ())
}

fn key_alarm(checker: &TokenChecker) -> String {
    let alarms = Alarms::default();
    checker.update_alarms(&alarms);
    alarms.list().concat()
}

#[tokio::test]
async fn all_algorithms_of_rsa_are_accepted_unless_the_key_names_one() {
    let key = RsaKey::new();
    let any = checker_with_file("auth_keys", &key.jwk(&json!({})).to_string(), "");
    let one = checker_with_file("auth_keys", &key.jwk(&json!({ "alg": "PS256" })).to_string(), "");
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"] {
        let token = key.token(algorithm, &json!({}));
        assert_eq!(log_in(&any, "alice", &token).await, Ok(()), "{algorithm}");
        assert_eq!(log_in(&one, "alice", &token).await.is_ok(), algorithm == "PS256");
    }
}

#[tokio::test]
async fn all_curves_and_hashes_are_accepted() {
    for (algorithm, curve, parameters) in [
        ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", "P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
    ] {
        let key = EcdsaKeyPair::generate(parameters).unwrap();
        let coordinates = &key.public_key().as_ref()[1..];
        let (x, y) = coordinates.split_at(coordinates.len() / 2);
        let x = URL_SAFE_NO_PAD.encode([&[0], x].concat());
        let y = URL_SAFE_NO_PAD.encode(y);
        let jwk = json!({ "kty": "EC", "crv": curve, "x": x, "y": y }).to_string();
        let der = AsDer::<PublicKeyX509Der<'_>>::as_der(key.public_key()).unwrap();
        let sign = |text: &[u8]| key.sign(&SystemRandom::new(), text).unwrap().as_ref().to_vec();
        let token = token(&json!({ "alg": algorithm }), &json!({}), sign);
        for file in [jwk, to_pem("PUBLIC", der.as_ref())] {
            let checker = checker_with_file("auth_keys", &file, "");
            assert_eq!(log_in(&checker, "alice", &token).await, Ok(()), "{file}");
        }
    }
    let checker = checker_with_file("auth_secret_file", SECRET, "");
    for (algorithm, hash) in [("HS384", hmac::HMAC_SHA384), ("HS512", hmac::HMAC_SHA512)] {
        let key = hmac::Key::new(hash, SECRET.as_bytes());
        let sign = |text: &[u8]| hmac::sign(&key, text).as_ref().to_vec();
        let token = token(&json!({ "alg": algorithm }), &json!({}), sign);
        assert_eq!(log_in(&checker, "alice", &token).await, Ok(()), "{algorithm}");
    }
}

#[tokio::test]
async fn a_key_is_read_in_every_spelling_and_never_as_a_secret() {
    let key = RsaKey::new();
    let private = AsDer::<Pkcs8V1Der<'_>>::as_der(&key.0).unwrap();
    let signer = rcgen::KeyPair::try_from(private.as_ref()).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&signer).unwrap();
    let der = AsDer::<PublicKeyX509Der<'_>>::as_der(key.0.public_key()).unwrap();
    let jwks = [
        json!({ "n": URL_SAFE_NO_PAD.encode([&[0], &key.modulus()[..]].concat()) }),
        json!({ "n": URL_SAFE.encode(key.modulus()) }),
        json!({ "n": STANDARD.encode(key.modulus()) }),
        json!({ "d": null, "p": null, "crv": null, "alg": null, "key_ops": [], "x5c": [] }),
        json!({ "kid": 1, "use": null, "key_ops": ["verify"] }),
        json!({ "n": null, "e": null, "x5c": [STANDARD.encode(certificate.der())] }),
    ];
    let others = [
        json!([key.jwk(&json!({}))]).to_string(),
        json!({ "1": certificate.pem() }).to_string(),
        certificate.pem(),
        to_pem("PUBLIC", der.as_ref()).replace('\n', "\\n"),
        STANDARD.encode(der.as_ref()),
    ];
    let jwks = jwks.iter().map(|changes| json!({ "keys": [key.jwk(changes)] }).to_string());
    let token = key.token("RS256", &json!({}));
    for file in jwks.chain(others) {
        let checker = checker_with_file("auth_keys", &file, "");
        assert_eq!(log_in(&checker, "alice", &token).await, Ok(()), "{file}");
        assert_eq!(read_shared_secret(file.as_bytes()), Err(LoginKeyFault::KeyAsSecret));
    }
}

#[test]
fn a_comment_is_neither_a_secret_nor_a_key() {
    let refused = read_shared_secret(b"# Put the secret for login tokens into this file\n");
    assert!(matches!(refused, Err(LoginKeyFault::Comment(_))), "{refused:?}");
    assert!(read_shared_secret(&[&b"# "[..], &[0xff; 30]].concat()).is_ok(), "random bytes");

    let [old, new] = [(); 2].map(|()| {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        key.public_key_pem().replace('\n', "\\n")
    });
    let keys = read_public_keys(format!("# {old}\n{new}").as_bytes()).unwrap();
    assert_eq!((keys.len(), Ok(keys)), (1, read_public_keys(new.as_bytes())));
}

#[test]
fn the_authority_in_a_chain_of_certificates_signs_no_tokens() {
    let [ca_key, key] =
        [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let mut ca = rcgen::CertificateParams::default();
    ca.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
    let issuer = rcgen::Issuer::new(ca, ca_key);
    let leaf = rcgen::CertificateParams::default().signed_by(&key, &issuer).unwrap().pem();
    let keys = read_public_keys(format!("{leaf}{ca_pem}").as_bytes()).unwrap();
    assert_eq!((keys.len(), Ok(keys)), (1, read_public_keys(leaf.as_bytes())));
}

#[tokio::test]
async fn the_user_may_be_a_number_a_long_subject_or_in_any_claim() {
    let long = "x".repeat(65);
    let hashed = "sha256:lTfF_fEgSC99WNJentWD9SwCtOME6oFNsWM61WWu1-k";
    let hasura = json!({ "https://hasura.io/jwt/claims": { "x-hasura-user-id": "7" } });
    for (claim, claims, user, result) in [
        ("sub", json!({ "sub": 42, "device": "1" }), "42", Ok(())),
        ("sub", json!({ "sub": u64::MAX }), "18446744073709551615", Ok(())),
        ("sub", json!({ "sub": long }), hashed, Ok(())),
        ("sub", json!({ "sub": hashed }), hashed, Err(TokenRefusal::OtherUser)),
        ("uid", json!({ "sub": null, "uid": "bob" }), "bob", Ok(())),
        ("uid", json!({ "uid": "bob" }), "alice", Err(TokenRefusal::OtherUser)),
        ("uid", json!({}), "alice", Err(TokenRefusal::NoUser)),
        ("https://hasura.io/jwt/claims.x-hasura-user-id", hasura, "7", Ok(())),
        ("email", json!({ "email": "a@b", "email_verified": true }), "a@b", Ok(())),
        (
            "email",
            json!({ "email": "a@b", "email_verified": "false" }),
            "a@b",
            Err(TokenRefusal::UnverifiedEmail),
        ),
    ] {
        let setting = format!("auth_user_claim = '{claim}'");
        let checker = checker_with_file("auth_secret_file", SECRET, &setting);
        assert_eq!(log_in(&checker, user, &token_with(&claims)).await, result, "{claims}");
    }
    let answer = async || Json(json!({ "sub": 42, "exp": now_s() + 60 }));
    let auth_url = Some(serve(Router::new().fallback(answer)).await);
    let checker = new_checker(&GatewayConfig { auth_url, ..GatewayConfig::default() });
    assert_eq!(log_in(&checker, "42", "opaque").await, Ok(()));
}

#[tokio::test]
async fn an_old_failure_of_the_login_service_is_an_alarm_but_no_refusal() {
    let url = serve(Router::new().fallback(async || StatusCode::BAD_GATEWAY)).await;
    let http = Arc::new(HttpClient::new(tls_config([]).unwrap()));
    let service = AuthService::new(url.parse().unwrap(), None, http);
    service.check(&hello("opaque")).await.unwrap_err();
    assert!(service.has_failed_lately());
    tokio::time::pause();
    tokio::time::advance(AUTH_FAILURE_MEMORY).await;
    assert!(service.alarm().is_some() && !service.has_failed_lately());
}

#[tokio::test]
async fn any_of_several_issuers_and_audiences_is_accepted() {
    let settings = "auth_issuer = ['one', 'https://two']\nauth_audience = ['web', '123']";
    let checker = checker_with_file("auth_secret_file", SECRET, settings);
    for (claims, result) in [
        (json!({ "iss": "one", "aud": "web" }), Ok(())),
        (json!({ "iss": "https://two/", "aud": ["other", 123] }), Ok(())),
        (json!({ "iss": "https://two/x", "aud": "web" }), Err(TokenRefusal::Issuer)),
        (json!({ "iss": "one", "aud": "other", "azp": "web" }), Err(TokenRefusal::Audience)),
        (json!({ "iss": "one", "aud": [] }), Err(TokenRefusal::Audience)),
    ] {
        assert_eq!(log_in(&checker, "alice", &token_with(&claims)).await, result, "{claims}");
    }
}

#[tokio::test]
async fn a_new_token_with_whole_seconds_may_be_replaced_after_a_revocation() {
    let checker = checker_with_file("auth_secret_file", SECRET, "");
    let now = unix_ms() / 1_000;
    for (issued, after_s, code) in [
        (json!(now), Some(1), Code::ExpiredToken),
        (json!(now), Some(60), Code::Unauthenticated),
        (json!(now), None, Code::ExpiredToken),
        (json!(now as f64), Some(1), Code::Unauthenticated),
    ] {
        let grant = checker.check(&hello(&token_with(&json!({ "iat": issued })))).await.unwrap();
        let arrived_at_ms = after_s.map(|after_s| (now + after_s) * 1_000);
        assert_eq!(grant.refusal_if_revoked(arrived_at_ms).code(), code, "{issued}");
    }
}

#[tokio::test]
async fn a_discovered_key_signs_only_for_its_own_issuer() {
    let provider = Provider::start().await;
    let keys = [RsaKey::new(), RsaKey::new()];
    let one = provider.publish("/one", &[keys[0].jwk(&json!({}))]);
    let two = provider.publish("/two/", &[keys[1].jwk(&json!({}))]);
    let checker = checker_with_discovery(&[&format!("{one}/"), &two]);
    let wrong = Err(TokenRefusal::Issuer);
    for (key, issuer, result) in [(0, &one, Ok(())), (1, &two, Ok(())), (0, &two, wrong)] {
        let token = keys[key].token("RS256", &json!({ "iss": issuer, "aud": "app" }));
        assert_eq!(log_in(&checker, "alice", &token).await, result);
    }
}

#[tokio::test]
async fn a_key_set_without_a_usable_key_removes_the_last_one() {
    let provider = Provider::start().await;
    let key = RsaKey::new();
    for rest in [vec![], vec![key.jwk(&json!({ "use": "enc", "alg": "RSA-OAEP" }))]] {
        let issuer = provider.publish("", &[key.jwk(&json!({}))]);
        let checker = checker_with_discovery(&[&issuer]);
        let token = key.token("RS256", &json!({ "iss": issuer, "aud": "app" }));
        assert_eq!(log_in(&checker, "alice", &token).await, Ok(()));
        provider.publish("", &rest);
        advance_to_next_key_fetch().await;
        // A token with an unknown key makes the gateway ask again.
        log_in(&checker, "alice", &token_with(&json!({}))).await.unwrap_err();
        assert_eq!(log_in(&checker, "alice", &token).await, Err(TokenRefusal::NoKeys));
        assert!(key_alarm(&checker).contains("no key for signatures"));
    }
}

#[tokio::test]
async fn a_permanent_problem_with_keys_is_an_alarm_until_it_is_corrected() {
    let provider = Provider::start().await;
    let key = RsaKey::new();
    let issuer = &provider.url;
    let path = "/.well-known/openid-configuration";
    let token = key.token("RS256", &json!({ "iss": issuer, "aud": "app" }));
    for (document, cause) in [
        (None, "answers 404"),
        (Some(json!({ "error": "no such realm" })), "has no key"),
        (Some(json!({ "issuer": "https://other.test", "jwks_uri": "/k" })), "https://other.test"),
        (Some(json!({ "issuer": issuer, "jwks_uri": "ftp://127.0.0.1/" })), "`jwks_uri`"),
    ] {
        *provider.documents.lock() = document.map(|it| (path.to_owned(), it)).into_iter().collect();
        let checker = checker_with_discovery(&[issuer]);
        for _ in 0..2 {
            assert_eq!(log_in(&checker, "alice", &token).await, Err(TokenRefusal::NoKeys));
        }
        assert!(key_alarm(&checker).contains(cause), "{}", key_alarm(&checker));
        assert!(!checker.is_ready() && TokenRefusal::NoKeys.retry_after().is_zero());
        provider.publish("", &[key.jwk(&json!({}))]);
        advance_to_next_key_fetch().await;
        assert_eq!(log_in(&checker, "alice", &token).await, Ok(()));
        assert!(checker.is_ready() && key_alarm(&checker).is_empty());
    }
}

/// Each recipe is a section with settings and the claims of a token, and names the user.
#[tokio::test]
async fn the_recipes_of_the_manual_work() {
    let page = include_str!("../../../../docs/logins.md");
    let between = |text: &str, start: &str, end: &str| {
        Some(text.split_once(start)?.1.split_once(end)?.0.to_owned())
    };
    let provider = Provider::start().await;
    let key = RsaKey::new();
    let mut names = Vec::new();
    for recipe in page.split("\n### ").skip(1) {
        // Each host becomes a path of the provider on this machine.
        let recipe = recipe.replace("https://", &format!("{}/", provider.url));
        let claims = between(&recipe, "```json\n", "```").unwrap();
        let mut claims: Value = serde_json::from_str(&claims).unwrap();
        let path = claims["iss"].as_str().unwrap().strip_prefix(&provider.url).unwrap();
        provider.publish(path, &[key.jwk(&json!({ "alg": "RS256" }))]);
        let checker = checker_with_settings(&between(&recipe, "```toml\n", "```").unwrap());
        let user = between(&recipe, "logs in as `", "`").unwrap();
        assert_eq!(log_in(&checker, &user, &key.token("RS256", &claims)).await, Ok(()), "{recipe}");
        claims["aud"] = "another application".into();
        let refused = log_in(&checker, &user, &key.token("RS256", &claims)).await;
        assert_eq!(refused, Err(TokenRefusal::Audience));
        names.push(recipe.lines().next().unwrap().to_owned());
    }
    assert_eq!(
        names,
        ["Keycloak", "Auth0", "Firebase", "Supabase", "Cognito", "Entra ID", "Clerk"]
    );
}
