//! The sessions of a web application: they survive a restart, and one call ends all of a user.
//!
//! `cargo run -p switchboard-engine --example web_sessions`

use std::time::Duration;

use switchboard_engine::{Options, Store};

const LIFETIME: Duration = Duration::from_secs(14 * 24 * 3600);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let store = Store::open(&dir, Options::default())?;
    let sessions = store.values().of_user("alice");
    sessions.put("laptop", "theme=dark", LIFETIME)?;
    sessions.put("phone", "theme=light", LIFETIME)?;
    println!("alice is logged in on {} devices", sessions.count()?);
    store.close()?;

    let store = Store::open(&dir, Options::default())?;
    let sessions = store.values().of_user("alice");
    // Each visit renews the lifetime.
    let session = sessions.get_sliding("laptop", LIFETIME)?.ok_or("the session is missing")?;
    println!("after a restart, her laptop has {}", String::from_utf8_lossy(&session));

    let ended = sessions.delete_all()?;
    println!("she logs out everywhere, which ends {ended} sessions");
    assert!(sessions.get("phone")?.is_none());
    Ok(())
}
