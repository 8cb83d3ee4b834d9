//! A durable queue for each recipient. Repeated sends are recognised, and messages are removed when
//! they are acknowledged or expire.
//!
//! `cargo run --release -p switchboard-engine --example durable_queue`

use std::{sync::Arc, thread, time::Duration};

use bytes::Bytes;
use switchboard_engine::{
    Clock, CommandStatus, DeviceId, Enqueue, ManualClock, MessageKind, Options, Store, SystemClock,
};

const SENDERS: u16 = 4;
const MESSAGES: u16 = 50;

fn new_message(to: &DeviceId, sender: u16, number: u16, ttl: Duration) -> Enqueue {
    let mut message_id = [0; 16];
    message_id[..2].copy_from_slice(&number.to_le_bytes());
    Enqueue {
        to_user: to.user.clone(),
        to_device: to.device,
        message_id,
        from: DeviceId::new(format!("sender-{sender}"), 1),
        ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        kind: MessageKind::Content,
        body: Bytes::from(format!("{sender}: message {number}")),
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // With a manual clock, the example can skip a day.
    let clock = Arc::new(ManualClock::at_unix_ms(SystemClock::new().unix_ms()));
    let options = || Options { clock: clock.clone(), ..Options::default() };
    let store = Store::open(dir.path(), options())?;
    let bob = DeviceId::new("bob", 1);
    let day = Duration::from_secs(24 * 60 * 60);

    // Four threads send. Calls that arrive during a sync share the next sync.
    thread::scope(|scope| {
        for sender in 1..=SENDERS {
            let (store, bob) = (&store, &bob);
            scope.spawn(move || {
                for number in 0..MESSAGES {
                    let replies = store.enqueue(&[new_message(bob, sender, number, day)]);
                    assert_eq!(replies.expect("a send")[0].status, CommandStatus::Ok);
                }
            });
        }
    });
    println!("bob has {} messages", store.stat(&bob)?.messages);

    // A sender that did not get a reply repeats the message. It is stored only once.
    let again = store.enqueue(&[new_message(&bob, 1, 0, day)])?;
    println!("sent again: {:?}", again[0].status);
    assert_eq!(again[0].status, CommandStatus::Duplicate);

    // A restart keeps all messages in order.
    drop(store);
    let store = Store::open(dir.path(), options())?;
    let page = store.fetch(&bob, 0, 100)?;
    let last = page.messages.last().map_or(0, |message| message.seq);
    println!("after a restart, the first page has {} messages", page.messages.len());
    store.ack(&bob, last)?;
    println!("after the ack, bob has {} messages", store.stat(&bob)?.messages);
    assert_eq!(store.stat(&bob)?.messages, u64::from(SENDERS * MESSAGES) - 100);

    // Messages that are not acknowledged within their time to live expire.
    clock.advance(day + Duration::from_secs(1));
    println!("a day later, bob has {} messages", store.stat(&bob)?.messages);
    assert_eq!(store.stat(&bob)?.messages, 0);
    Ok(())
}
