//! Devices connect and are located. One message waits through a restart, and another one expires.
//!
//! `cargo run -p switchboard-engine --example directory_and_queue`

#![allow(clippy::disallowed_methods, reason = "only the engine itself must not use the clock")]

use std::{
    error::Error,
    thread,
    time::{Duration, SystemTime},
};

use switchboard_engine::{DeviceId, Options, Store, directory::blocking::Directory};

const SHORT_TTL: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    // A real gateway takes this time from the device's token.
    let issued_at = SystemTime::now();

    let store = Store::open(dir.path(), Options::default())?;
    let directory = store.directory();
    let east = directory.gateway("east")?;
    let alice = east.connect(("alice", 1), issued_at)?;
    print_location(&directory, "alice")?;
    print_location(&directory, "bob")?;

    alice.send(1, "bob", "lunch tomorrow?")?;
    alice.send_with_ttl(2, "bob", "your code is 4711", SHORT_TTL)?;
    let mailbox = DeviceId::new("bob", 1);
    println!("alice has sent two messages, and one of them lasts for {SHORT_TTL:?}");
    store.close()?;

    let store = Store::open(dir.path(), Options::default())?;
    println!("the store has restarted");
    while store.stat(&mailbox)?.messages > 1 {
        thread::sleep(SHORT_TTL / 10);
    }
    println!("one message has expired");

    let directory = store.directory();
    let west = directory.gateway("west")?;
    let bob = west.connect(("bob", 1), issued_at)?;
    print_location(&directory, "bob")?;
    let message = bob.next()?.ok_or("the connection has ended")?;
    println!("bob gets: {}", String::from_utf8_lossy(message.body()));
    bob.ack(&message)?;
    println!("bob has acknowledged it, and {} messages wait", store.stat(&mailbox)?.messages);
    Ok(())
}

fn print_location(directory: &Directory, user: &str) -> Result<(), Box<dyn Error>> {
    match directory.locate(user)?.first() {
        Some(session) => println!("{user} is connected to the gateway {}", session.gateway),
        None => println!("{user} is offline"),
    }
    Ok(())
}
