//! A directory of sessions: the newest connection of a device wins, and a revoked login stays out.
//!
//! `cargo run --release -p switchboard-engine --example session_directory`

use std::time::{Duration, SystemTime};

use switchboard_engine::{DirectoryError, Options, Store};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let store = Store::open(dir.path(), Options::default())?;
    let directory = store.directory();
    let east = directory.gateway("east")?;
    let west = directory.gateway("west")?;
    let mut watch = directory.watch(["bob"])?;
    assert!(!watch.next()?.is_online());

    // A real gateway takes this time from the device's token.
    #[allow(clippy::disallowed_methods, reason = "only the engine itself must not read the clock")]
    let issued_at = SystemTime::now() - Duration::from_secs(60);
    let old = east.connect(("bob", 1), issued_at)?;
    println!("bob is at {}", watch.next()?.sessions[0].gateway);

    let new = west.connect(("bob", 1), issued_at)?;
    println!("the first connection has ended: {}", old.ended());
    drop(old);
    println!("bob is at {}", watch.next()?.sessions[0].gateway);

    directory.revoke("bob")?;
    println!("the second connection has ended: {}", new.ended());
    assert!(!watch.next()?.is_online());
    let refusal = east.connect(("bob", 1), issued_at).unwrap_err();
    println!("{refusal}");
    assert!(matches!(refusal, DirectoryError::LoginRevoked { .. }));
    Ok(())
}
