//! A store, a chat, gateways and devices in one process, on free loopback ports.

pub(crate) mod certificates;
pub(crate) mod login_tokens;
pub(crate) mod raw_device;

use std::{net::SocketAddr, path::Path, time::Duration};

use bytes::Bytes;
use switchboard_chat::ChatConfig;
use switchboard_device::{Device, DeviceOptions, Event, GatewayAddress, Incoming, Outgoing};
use switchboard_gateway::{GatewayConfig, TokenVerifier};
use switchboard_store::StoreConfig;
use tempfile::TempDir;
use tokio::sync::mpsc;

/// Timeout for each step of a test. It is far longer than any step takes.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for a step of a test, and fails if it takes too long.
pub(crate) async fn with_timeout<T>(step: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TEST_TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {TEST_TIMEOUT:?}: {step}"),
    }
}

pub(crate) async fn retry_until_some<T>(step: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let retrying = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    with_timeout(step, Box::pin(retrying)).await
}

pub(crate) fn free_loopback_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

pub(crate) fn address_of(addresses: &[(&'static str, SocketAddr)], name: &str) -> SocketAddr {
    addresses.iter().find(|(n, _)| *n == name).unwrap_or_else(|| panic!("no {name}")).1
}

pub(crate) async fn start_store_with(
    data: &Path,
    listen: SocketAddr,
    change: impl FnOnce(&mut StoreConfig),
) -> switchboard_store::StoreServer {
    // macOS starts a process with 256 open files, which is too few for tests that run in parallel.
    switchboard_process::open_files::raise_limit();
    let mut config = StoreConfig {
        data: data.to_owned(),
        single: true,
        shards: 4,
        listen,
        http: free_loopback_address(),
        segment_bytes: 4 << 20,
        // Longer than any test takes on a busy machine, so that no lease ends unexpectedly.
        lease_ms: 60_000,
        ..StoreConfig::default()
    };
    change(&mut config);
    let running = switchboard_store::start(config).await.unwrap();
    with_timeout("the store's start", running.ready()).await;
    running
}

pub(crate) async fn start_chat(store: SocketAddr, name: &str) -> switchboard_chat::ChatServer {
    let config = ChatConfig {
        store: vec![store.to_string()],
        name: Some(name.to_owned()),
        listen: free_loopback_address(),
        http: free_loopback_address(),
        ..ChatConfig::default()
    };
    let running = switchboard_chat::start(config).await.unwrap();
    with_timeout("the chat's registration", running.ready()).await;
    running
}

pub(crate) fn gateway_config(store: SocketAddr, name: &str) -> GatewayConfig {
    GatewayConfig {
        store: vec![store.to_string()],
        name: Some(name.to_owned()),
        listen: free_loopback_address(),
        listen_tcp: Some(free_loopback_address()),
        listen_ws: Some(free_loopback_address()),
        http: free_loopback_address(),
        reconcile_ms: 500,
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
    pub(crate) server: switchboard_gateway::GatewayServer,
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
    pub(crate) store: switchboard_store::StoreServer,
    pub(crate) chat: switchboard_chat::ChatServer,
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
        let store = start_store_with(data.path(), free_loopback_address(), change_store).await;
        let store_address = address_of(store.addresses(), "store-grpc");
        let chat = start_chat(store_address, "chat-1").await;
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

/// A device of the client library, and its events.
pub(crate) struct TestDevice {
    pub(crate) device: Device,
    pub(crate) events: mpsc::Receiver<Event>,
    pub(crate) user: Bytes,
}

impl TestDevice {
    pub(crate) fn start(user: &str, gateways: Vec<GatewayAddress>) -> Self {
        Self::start_with(user, gateways, |_| {})
    }

    pub(crate) fn start_with(
        user: &str,
        gateways: Vec<GatewayAddress>,
        change: impl FnOnce(&mut DeviceOptions),
    ) -> Self {
        let user = Bytes::copy_from_slice(user.as_bytes());
        let mut options = DeviceOptions::new(user.clone(), 1, gateways);
        options.backoff.1 = Duration::from_millis(500);
        change(&mut options);
        let (device, events) = Device::start(options);
        Self { device, events, user }
    }

    pub(crate) async fn next_event(&mut self) -> Event {
        with_timeout("an event", self.events.recv()).await.expect("the device has ended")
    }

    /// Waits for the first event for which `pick` returns `Some`, and returns that value. Earlier
    /// events are dropped.
    pub(crate) async fn wait_for<T>(
        &mut self,
        what: &str,
        mut pick: impl FnMut(Event) -> Option<T>,
    ) -> T {
        with_timeout(what, async {
            loop {
                if let Some(found) = pick(self.events.recv().await.expect("the device has ended")) {
                    return found;
                }
            }
        })
        .await
    }

    /// Waits until the device has logged in. Returns the epoch of the session and the number of
    /// messages in the mailbox.
    pub(crate) async fn wait_until_online(&mut self) -> (u64, u64) {
        self.wait_for("a welcome", |event| match event {
            Event::Online { epoch, backlog, .. } => Some((epoch, backlog)),
            _ => None,
        })
        .await
    }

    pub(crate) async fn wait_for_backlog(&mut self) {
        self.wait_for("the delivered backlog", |event| {
            matches!(event, Event::Drained).then_some(())
        })
        .await;
    }

    pub(crate) async fn next_message(&mut self) -> Incoming {
        self.wait_for("a message", |event| match event {
            Event::Message(message) => Some(message),
            _ => None,
        })
        .await
    }

    /// Queues a message with this text. Returns its id.
    pub(crate) fn send_text(&self, to: &str, text: &str) -> [u8; 16] {
        let message_id = switchboard_device::new_message_id();
        drop(self.device.send(outgoing(message_id, to, text)));
        message_id
    }
}

pub(crate) fn outgoing(message_id: [u8; 16], to: &str, text: &str) -> Outgoing {
    Outgoing {
        message_id,
        to_user: Bytes::copy_from_slice(to.as_bytes()),
        to_device: 0,
        ttl_ms: 0,
        body: Bytes::copy_from_slice(text.as_bytes()),
    }
}
