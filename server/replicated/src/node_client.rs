//! The client through which a program uses the sessions and mailboxes of its own node.

use std::sync::OnceLock;

use switchboard_admin::StoreServer;
use switchboard_sdk::{Client, ClientOptions};
use switchboard_transport::InProcessNetwork;
use tokio::runtime::Handle;

/// Starts the client at its first use, so a program that has only values pays nothing.
pub(crate) struct NodeClientSlot {
    address: String,
    options: ClientOptions,
    runtime: Handle,
    client: OnceLock<Client>,
}

impl NodeClientSlot {
    /// Frequent calls reach the node through `local`, and all others through a pipe.
    pub(crate) fn new(server: &StoreServer, local: InProcessNetwork) -> Self {
        let node = server.node();
        let options = ClientOptions::default()
            .with_in_process_network(local)
            .with_own_node(server.pipe_connector().clone(), node.shutdown.token());
        let address = node.replicas.raft().options().address.clone();
        Self { address, options, runtime: Handle::current(), client: OnceLock::new() }
    }

    pub(crate) fn get(&self) -> &Client {
        self.client.get_or_init(|| {
            let _entered = self.runtime.enter();
            let client = Client::connect(std::slice::from_ref(&self.address), self.options.clone());
            client.expect("a client with a pipe accepts any address")
        })
    }

    /// Without this, the devices of this copy would count as online until their leases end.
    pub(crate) async fn close_gateways(&self) {
        if let Some(client) = self.client.get() {
            client.close_gateways().await;
        }
    }
}
