//! Encrypting a text for one device, and decrypting it there:
//! `cargo bench --profile dist -p switchboard-core`

use criterion::{Criterion, criterion_group, criterion_main};
use switchboard_core::{Content, ContentKind, Keyring, MessageHeader};

fn bench_messages(criterion: &mut Criterion) {
    let mut alice = Keyring::new(1);
    let mut bob = Keyring::new(1);
    let key = bob.create_one_time_keys(1)[0];
    alice.start_session(b"bob", &bob.identity(), &key).expect("a valid key");
    let kind = ContentKind::Text("See you at eight, and bring the book.".into());
    let for_bob = Content::new("bob", 0, kind.clone());
    let for_alice = Content::new("alice", 0, kind);
    // Alice and Bob answer each other. So each message begins a new chain of keys, which is the
    // most expensive case.
    criterion.bench_function("encrypt and decrypt, in turns", |bencher| {
        bencher.iter(|| {
            encrypt_and_decrypt(&mut alice, "alice", &mut bob, "bob", &for_bob);
            encrypt_and_decrypt(&mut bob, "bob", &mut alice, "alice", &for_alice);
        });
    });
    criterion.bench_function("encrypt and decrypt, one way", |bencher| {
        bencher.iter(|| encrypt_and_decrypt(&mut alice, "alice", &mut bob, "bob", &for_bob));
    });
}

fn encrypt_and_decrypt(
    from: &mut Keyring,
    from_user: &str,
    to: &mut Keyring,
    to_user: &str,
    content: &Content,
) {
    let from_user = from_user.as_bytes();
    let to_user = to_user.as_bytes();
    let header = MessageHeader { message_id: [1; 16], from_user, from_device: 1 };
    let body = from.seal(&header, content, &[to.identity()], &[]).expect("a session");
    to.open(&header, &body, &from.identity(), to_user).expect("authentic");
}

criterion_group!(benches, bench_messages);
criterion_main!(benches);
