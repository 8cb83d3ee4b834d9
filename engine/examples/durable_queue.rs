//! A durable queue for each device. Repeated sends are recognised, and messages are removed when they
//! are acknowledged or expire.
//!
//! `cargo run --release -p switchboard-engine --example durable_queue`

use std::{
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use switchboard_engine::{Clock, DeviceId, ManualClock, Options, Store, SystemClock};

const SENDERS: [&str; 4] = ["ann", "ben", "cleo", "dan"];
const MESSAGES: u128 = 100;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // With a manual clock, the example can skip a day.
    let clock = Arc::new(ManualClock::at_unix_ms(SystemClock::new().unix_ms()));
    let options = || Options { clock: clock.clone(), ..Options::default() };
    let store = Store::open(dir.path(), options())?;
    let directory = store.directory();
    let bob = DeviceId::new("bob", 1);

    // Four threads send. Calls that arrive during a sync share the next sync.
    thread::scope(|scope| {
        for sender in SENDERS {
            let directory = &directory;
            scope.spawn(move || {
                for id in 0..MESSAGES {
                    directory.send_with_ttl((sender, 1), id, "bob", "hello", DAY).expect("a send");
                }
            });
        }
    });
    println!("bob has {} messages", store.stat(&bob)?.messages);

    // A sender that did not get a reply repeats the message. It is stored only once.
    assert!(directory.send(("ann", 1), 0, "bob", "hello")?.is_repeat);

    // A restart keeps all messages in order.
    store.close()?;
    let store = Store::open(dir.path(), options())?;
    let issued_at = SystemTime::UNIX_EPOCH + Duration::from_millis(clock.unix_ms());
    let connection = store.directory().gateway("edge-1")?.connect(bob.clone(), issued_at)?;
    for _ in 0..300 {
        let message = connection.next()?.ok_or("the connection has ended")?;
        connection.ack(&message)?;
    }
    println!("after a restart and 300 acks, bob has {} messages", store.stat(&bob)?.messages);
    assert_eq!(store.stat(&bob)?.messages, 100);

    // Messages that are not acknowledged within their time to live expire.
    clock.advance(DAY + Duration::from_secs(1));
    println!("a day later, bob has {} messages", store.stat(&bob)?.messages);
    assert_eq!(store.stat(&bob)?.messages, 0);
    Ok(())
}
