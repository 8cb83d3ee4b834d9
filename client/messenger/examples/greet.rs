//! Greets Bob and prints his answer. Arguments: a gateway, and a file with 32 random bytes.

use switchboard_device::{Device, DeviceOptions};
use switchboard_messenger::{DatabaseKey, MessageBody, Messenger, MessengerEvent, Update};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let argument = |position| std::env::args().nth(position).ok_or("usage: greet GATEWAY KEY_FILE");
    let key = DatabaseKey::from_bytes(std::fs::read(argument(2)?)?[..].try_into()?);
    let options = DeviceOptions::new("alice", 1, vec![argument(1)?.parse()?]);
    let device = Device::start(DeviceOptions { manual_ack: true, ..options });
    let database = "alice.db".as_ref();
    let (alice, mut updates) = Messenger::open("alice", 1, database, &key, device).await?;
    alice.send("bob", "hello from Rust").await?;
    while let Some(update) = updates.recv().await {
        if let Update::Messenger(MessengerEvent::Message(message)) = update
            && let MessageBody::Text(text) = message.body
        {
            println!("{}: {text}", message.key.from_user.escape_ascii());
            alice.show(message.key.from_user, vec![message.key.message_id]).await?;
            break;
        }
    }
    alice.shutdown().await;
    Ok(())
}
