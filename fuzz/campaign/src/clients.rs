//! The clients of a seed. They know only what an application can see.

mod accident_run;
mod accidents;
mod clock_accident;
mod coverage;
mod histories;
mod ledger;
mod logins;
mod mailbox_accidents;
mod service;
mod sessions;
mod traffic;
mod user;
mod values;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use switchboard_api::v1::{DeviceRef, ItemStatus, Read, SessionInfo, enqueue_request};
use switchboard_device::new_message_id;
use switchboard_sdk::Client;

use crate::testbed::{TestCell, TestHost};

pub(super) use accident_run::AccidentRun;
pub(super) use accidents::check_accidents;
pub use coverage::ensure_histories_were_checked;
pub(super) use coverage::ensure_histories_were_decided;
pub use histories::check_histories;
pub(super) use logins::DeviceLogins;
pub(super) use service::{EventWebhook, ServiceClients, ServiceFigures};
pub(super) use sessions::check_sessions;
pub use traffic::DeviceTraffic;
pub(super) use traffic::{USERS_PER_GROUP, user_name};
pub use values::check_value_round;
pub(super) use values::{check_values, create_password};

/// Decides which calls the clients of histories make, and how many.
#[derive(Clone, Copy, Debug)]
pub struct ClientLoad {
    /// The seed of the run.
    pub seed: u64,
    /// The rate of the devices. The rates of other clients are multiples of it.
    pub messages_per_second: u64,
}

pub(crate) fn first_device(user: &str) -> DeviceRef {
    DeviceRef { user: user.to_owned().into(), device: 1 }
}

/// A new message that a back end sends to a user.
pub(crate) fn store_message(user: &str) -> enqueue_request::Item {
    enqueue_request::Item {
        to: Some(first_device(user)),
        from: Some(first_device("back-end")),
        message_id: new_message_id().to_vec().into(),
        body: Bytes::from_static(b"from the back end"),
        ..Default::default()
    }
}

/// The current sessions of a user.
pub(crate) async fn locate_sessions(client: &Client, user: &str) -> Result<Vec<SessionInfo>> {
    let mut located = client.locate(vec![first_device(user).user], Read::Linearizable).await?;
    let result = located.results.pop().context("the look-up has no result")?;
    ensure!(result.status() == ItemStatus::Ok, "the look-up failed: {:?}", result.status());
    Ok(result.sessions)
}

/// The addresses of the nodes of all cells that own shards. Empty if no node has answered, or one
/// that waits for its cluster.
async fn list_node_addresses(client: &Client) -> Vec<String> {
    let map = client.shard_map().await.unwrap_or_default();
    let mut addresses: Vec<_> = map.nodes.into_iter().map(|node| node.address).collect();
    if map.other_cells.iter().any(|cell| !cell.shards.is_empty()) {
        addresses.extend(TestCell::Second.first_stores().map(TestHost::address));
    }
    addresses
}
