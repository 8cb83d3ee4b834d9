//! Tests that signatures are verified off the event loop.

use std::task::Poll;

use bytes::Bytes;
use futures::poll;
use switchboard_process::http_client::tls_config;
use tempfile::TempDir;

use super::*;
use crate::tokens::{SigningKey, TokenRequest};

/// Login keys that accept the tokens of an Ed25519 key.
fn create_login_keys(dir: &TempDir) -> (LoginKeys, SigningKey) {
    let path = dir.path().join("key");
    let public = SigningKey::create(&path).unwrap();
    let http = Arc::new(HttpClient::new(tls_config([]).unwrap()));
    let keys =
        LoginKeys::load(vec![KeySource::File(public)], ExpectedClaims::default(), http).unwrap();
    (keys, SigningKey::read(&path).unwrap())
}

fn hello(key: &SigningKey, user: String) -> Hello {
    let user = Bytes::from(user);
    let life = Duration::from_secs(3_600);
    let request =
        TokenRequest { user: user.clone(), device: None, life, issuer: None, audience: None };
    Hello { user, device: 1, token: key.mint(&request).unwrap(), ..Hello::default() }
}

#[tokio::test]
async fn new_tokens_wait_for_a_thread_and_known_ones_do_not() {
    let dir = tempfile::tempdir().unwrap();
    let (mut keys, key) = create_login_keys(&dir);
    keys.signature_threads = SignatureThreads::start(1).unwrap();
    let known = hello(&key, "alice".to_owned());
    let new = hello(&key, "bob".to_owned());
    keys.check(&known).await.unwrap();

    let (release, released) = std::sync::mpsc::channel();
    let mut busy = Box::pin(keys.signature_threads.run(move || released.recv().unwrap()));
    assert!(poll!(&mut busy).is_pending());
    let abandoned = keys.signature_threads.run(|| panic!("no login waits for this check"));
    assert!(poll!(Box::pin(abandoned)).is_pending());
    let mut waiting = Box::pin(keys.check(&new));
    assert!(poll!(&mut waiting).is_pending());
    assert!(matches!(poll!(Box::pin(keys.check(&known))), Poll::Ready(Ok(_))));
    release.send(Ok(TokenGrant::UNLIMITED)).unwrap();
    waiting.await.unwrap();
}
