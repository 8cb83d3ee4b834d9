//! Stores, chats and gateways in the test's process, on free loopback ports. Test binaries include
//! this file with `#[path]`.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::{net::SocketAddr, path::Path};

use bytes::Bytes;
use switchboard_chat::{ChatConfig, ChatServer};
use switchboard_device::GatewayAddress;
use switchboard_gateway::{GatewayConfig, GatewayServer, TokenVerifier};
use switchboard_harness::{ANY_PORT, address_of, with_timeout};
use switchboard_store::{StoreConfig, StoreServer};
use tempfile::TempDir;

/// The configuration of a node that waits for its cluster.
pub(crate) fn node_config(data: &Path) -> StoreConfig {
    StoreConfig {
        data: data.to_owned(),
        listen: ANY_PORT,
        http: ANY_PORT,
        // Segments are small, because each new one is filled with zeros.
        segment_bytes: 4 << 20,
        ..StoreConfig::default()
    }
}

/// The configuration of a store that is a cluster of its own.
pub(crate) fn single_store_config(data: &Path, shards: u32) -> StoreConfig {
    StoreConfig { single: true, shards, ..node_config(data) }
}

/// Starts a store without waiting until it is ready. Returns it with its gRPC address.
pub(crate) async fn start_store(config: StoreConfig) -> (StoreServer, SocketAddr) {
    let store = switchboard_store::start(config).await.unwrap();
    let address = address_of(store.addresses(), "store-grpc");
    (store, address)
}

/// Starts a store with four shards for gateways, and waits until it is ready.
pub(crate) async fn start_ready_store(
    data: &Path,
    change: impl FnOnce(&mut StoreConfig),
) -> (StoreServer, SocketAddr) {
    // macOS starts a process with 256 open files, which is too few for tests that run in parallel.
    switchboard_process::open_files::raise_limit();
    // Longer than any test takes on a busy machine, so that no lease ends unexpectedly.
    let mut config = StoreConfig { lease_ms: 60_000, ..single_store_config(data, 4) };
    change(&mut config);
    let (store, address) = start_store(config).await;
    with_timeout("the store's start", store.ready()).await;
    (store, address)
}

pub(crate) fn chat_config(store: SocketAddr, name: &str) -> ChatConfig {
    ChatConfig {
        store: vec![store.to_string()],
        name: Some(name.to_owned()),
        listen: ANY_PORT,
        http: ANY_PORT,
        ..ChatConfig::default()
    }
}

/// Starts a chat, and waits until it is registered. Returns it with its gRPC address.
pub(crate) async fn start_chat(config: ChatConfig) -> (ChatServer, SocketAddr) {
    let chat = switchboard_chat::start(config).await.unwrap();
    chat.ready().await;
    let address = address_of(&chat.addresses(), "chat-grpc");
    (chat, address)
}

/// Starts a chat with the default configuration of tests.
pub(crate) async fn start_chat_named(store: SocketAddr, name: &str) -> ChatServer {
    let started = Box::pin(start_chat(chat_config(store, name)));
    let (chat, _) = with_timeout("the chat's registration", started).await;
    chat
}

/// The configuration of a gateway with TCP and WebSocket.
pub(crate) fn gateway_config(store: SocketAddr, name: &str) -> GatewayConfig {
    GatewayConfig {
        store: vec![store.to_string()],
        name: Some(name.to_owned()),
        listen: ANY_PORT,
        listen_tcp: Some(ANY_PORT),
        listen_ws: Some(ANY_PORT),
        http: ANY_PORT,
        reconcile_ms: 500,
        accept_any_token: true,
        ..GatewayConfig::default()
    }
}

/// Starts a gateway with the default configuration of tests.
pub(crate) async fn start_gateway_named(store: SocketAddr, name: &str) -> TestGateway {
    start_gateway(gateway_config(store, name)).await
}

pub(crate) async fn start_gateway(config: GatewayConfig) -> TestGateway {
    start_gateway_with(config, TokenVerifier::accept_any()).await
}

pub(crate) async fn start_gateway_with(
    config: GatewayConfig,
    verifier: TokenVerifier,
) -> TestGateway {
    let server = switchboard_gateway::start_with(config, verifier).await.unwrap();
    with_timeout("the gateway's registration", server.ready()).await;
    TestGateway { server }
}

pub(crate) struct TestGateway {
    pub(crate) server: GatewayServer,
}

impl TestGateway {
    pub(crate) fn listener_address(&self, name: &str) -> SocketAddr {
        address_of(&self.server.addresses(), name)
    }

    pub(crate) fn tcp_address(&self) -> GatewayAddress {
        GatewayAddress::Tcp(self.listener_address("gateway-tcp").to_string())
    }

    /// The address for the scheme `tls`, `quic` or `wss`.
    pub(crate) fn secure_address(&self, scheme: &str) -> GatewayAddress {
        let name = if scheme == "quic" { "gateway-quic" } else { "gateway-tls" };
        format!("{scheme}://{}", self.listener_address(name)).parse().unwrap()
    }

    pub(crate) fn web_socket_address(&self) -> GatewayAddress {
        format!("ws://{}", self.listener_address("gateway-ws")).parse().unwrap()
    }
}

/// A store, a chat and a gateway.
pub(crate) struct TestCluster {
    pub(crate) store: StoreServer,
    pub(crate) chat: ChatServer,
    pub(crate) gateway: TestGateway,
    pub(crate) store_address: SocketAddr,
    _data: TempDir,
}

impl TestCluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut GatewayConfig)) -> Self {
        Self::start_with_changes(change, |_| {}).await
    }

    pub(crate) async fn start_with_store(change: impl FnOnce(&mut StoreConfig)) -> Self {
        Self::start_with_changes(|_| {}, change).await
    }

    async fn start_with_changes(
        change: impl FnOnce(&mut GatewayConfig),
        change_store: impl FnOnce(&mut StoreConfig),
    ) -> Self {
        let data = tempfile::tempdir().unwrap();
        let (store, store_address) = start_ready_store(data.path(), change_store).await;
        let chat = start_chat_named(store_address, "chat-1").await;
        let mut config = gateway_config(store_address, "gateway-1");
        change(&mut config);
        let gateway = start_gateway(config).await;
        Self { store, chat, gateway, store_address, _data: data }
    }

    /// The user's sessions at the store.
    pub(crate) async fn locate(&self, user: &str) -> Vec<switchboard_api::v1::SessionInfo> {
        let options = switchboard_sdk::ClientOptions::default();
        let store = [self.store_address.to_string()];
        let client = switchboard_sdk::Client::connect(&store, options).unwrap();
        let user = Bytes::copy_from_slice(user.as_bytes());
        let located = client.locate(vec![user], switchboard_api::v1::Read::Lease).await.unwrap();
        located.results.into_iter().flat_map(|result| result.sessions).collect()
    }

    pub(crate) async fn shutdown(self) {
        with_timeout("the gateway's shutdown", self.gateway.server.shutdown()).await;
        with_timeout("the chat's shutdown", self.chat.shutdown()).await;
        with_timeout("the store's shutdown", self.store.shutdown()).await;
    }
}
