//! Alice writes to Bob, and waits until he has read it. Arguments: GATEWAY KEY_FILE

use switchboard_device::{Device, DeviceOptions};
use switchboard_messenger::{DatabaseKey, MessageState, Messenger, MessengerEvent, Update};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let argument = |number| std::env::args().nth(number).ok_or("usage: greet GATEWAY KEY_FILE");
    let key = DatabaseKey::from_bytes(std::fs::read(argument(2)?)?[..].try_into()?);
    let (user, database) = ("rust-alice", "rust-alice.db".as_ref());
    let options = DeviceOptions::new(user, 1, vec![argument(1)?.parse()?]);
    let device = Device::start(DeviceOptions { manual_ack: true, ..options });
    let (alice, mut updates) = Messenger::open(user, 1, database, &key, device).await?;

    let sent = alice.send("bob", "hello").await?;
    while let Some(update) = updates.recv().await {
        let Update::Messenger(event) = update else { continue };
        if let MessengerEvent::Message(message) = event {
            println!("{}: {:?}", message.key.from_user.escape_ascii(), message.body);
            alice.show(message.key.from_user, vec![message.key.message_id]).await?;
        } else if let MessengerEvent::State { message_id, state: MessageState::Read, .. } = event
            && message_id == sent
        {
            println!("Bob has read it");
            break;
        }
    }
    alice.shutdown().await;
    Ok(())
}
