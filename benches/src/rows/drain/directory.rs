//! Drains mailboxes through the `Directory`.

use std::time::SystemTime;

use anyhow::{Context as _, Result};
use futures::executor::block_on;
use futures::future::try_join_all;
use switchboard_engine::directory::{Connection, Message};
use switchboard_engine::{DeviceId, Directory};

pub(super) fn connect_all(
    directory: &Directory,
    devices: impl Iterator<Item = DeviceId>,
) -> Result<Vec<Connection>> {
    let gateway = block_on(directory.gateway("drain"))?;
    let logins = devices.map(|device| gateway.connect(device, SystemTime::now()));
    Ok(block_on(try_join_all(logins))?)
}

/// Takes `messages_each` messages from each connection, and acknowledges all of them concurrently.
/// Returns their number.
pub(super) fn drain_connections(connections: &[Connection], messages_each: u64) -> Result<u64> {
    block_on(async {
        let pages =
            try_join_all(connections.iter().map(|it| take_messages(it, messages_each))).await?;
        let mut acks = Vec::new();
        for (connection, messages) in connections.iter().zip(&pages) {
            acks.extend(messages.iter().map(|message| connection.ack(message)));
        }
        Ok(try_join_all(acks).await?.len() as u64)
    })
}

async fn take_messages(connection: &Connection, count: u64) -> Result<Vec<Message>> {
    let mut messages = Vec::new();
    for _ in 0..count {
        messages.push(connection.next().await?.context("a connection has ended")?);
    }
    Ok(messages)
}
