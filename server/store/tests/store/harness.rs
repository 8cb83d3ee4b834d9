//! Starting a store on free ports, and clients for it.

use std::{net::SocketAddr, path::Path, sync::Arc};

use bytes::Bytes;
use switchboard_api::v1::{
    self, DeviceRef, ItemStatus, claim_request, claim_response,
    cluster_service_client::ClusterServiceClient, enqueue_request, enqueue_response,
    gateway_service_client::GatewayServiceClient, mailbox_service_client::MailboxServiceClient,
    register_request::Kind, session_service_client::SessionServiceClient,
};
use switchboard_engine::{ManualClock, internal::fs::Files};
use switchboard_harness::{ANY_PORT, RedisPort, address_of, free_address};
use switchboard_store::{Environment, StoreConfig, StoreServer, StoreStartError};
use tonic::{Code, Status, transport::Channel};
use tonic_types::StatusExt as _;

use crate::retries::{retry_unavailable, wait_for};

/// Segments are small, because each new one is filled with zeros.
const SEGMENT_BYTES: u64 = 8 << 20;

/// A running store and its clients.
pub(crate) struct TestStore {
    pub(crate) server: StoreServer,
    pub(crate) sessions: SessionServiceClient<Channel>,
    pub(crate) mailboxes: MailboxServiceClient<Channel>,
    pub(crate) gateways: GatewayServiceClient<Channel>,
    pub(crate) cluster: ClusterServiceClient<Channel>,
    pub(crate) channel: Channel,
    /// The connection of `cluster`. A node that is out of service keeps it, and closes `channel`.
    pub(crate) operator_channel: Channel,
}

/// Longer than every test, because no gateway renews its lease.
pub(crate) const LONG_LEASE_MS: u64 = 3_600_000;

/// Returns the configuration for a one-node cluster that has few shards and listens on free ports.
pub(crate) fn config(data: &Path) -> StoreConfig {
    // The tests of this process together need more than the 256 open files that macOS starts with.
    switchboard_process::open_files::raise_limit();
    let mut config = StoreConfig {
        data: data.to_owned(),
        single: true,
        shards: 4,
        listen: free_address(),
        http: ANY_PORT,
        listen_resp: Some(ANY_PORT),
        ..StoreConfig::default()
    };
    config.segment_bytes = SEGMENT_BYTES;
    config
}

/// The configuration of a node of a larger cluster. Its leases outlast the test.
pub(crate) fn member_config(data: &Path, node_id: u64) -> StoreConfig {
    StoreConfig { node_id, single: false, lease_ms: LONG_LEASE_MS, ..config(data) }
}

/// Starts a one-node cluster in a directory. Its leases outlast the test.
pub(crate) async fn start(data: &Path) -> TestStore {
    let config = StoreConfig { lease_ms: LONG_LEASE_MS, ..config(data) };
    start_configured(config).await.expect("the store starts")
}

/// Starts a one-node cluster with a clock that the test controls.
pub(crate) async fn start_at(data: &Path, clock: Arc<ManualClock>) -> TestStore {
    let mut environment = Environment::default();
    environment.clock = clock;
    let server = switchboard_store::start_with(config(data), environment).await;
    connect(server.expect("the store starts")).await
}

/// Starts a store on a simulated disk.
pub(crate) async fn start_on(
    files: Arc<dyn Files>,
    config: StoreConfig,
) -> Result<TestStore, StoreStartError> {
    let mut environment = Environment::default();
    environment.files = files;
    start_in(environment, config).await
}

pub(crate) async fn start_in(
    environment: Environment,
    config: StoreConfig,
) -> Result<TestStore, StoreStartError> {
    Ok(connect(switchboard_store::start_with(config, environment).await?).await)
}

pub(crate) async fn start_configured(config: StoreConfig) -> Result<TestStore, StoreStartError> {
    Ok(connect(switchboard_store::start(config).await?).await)
}

async fn connect(server: StoreServer) -> TestStore {
    let address = address(&server, "store-grpc");
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URI");
    let channel = endpoint.connect().await.expect("the store listens");
    TestStore::with_channels(server, channel, endpoint.connect_lazy())
}

/// Returns the address of the store's listener `name`.
pub(crate) fn address(server: &StoreServer, name: &str) -> SocketAddr {
    address_of(server.addresses(), name)
}

impl RedisPort for TestStore {
    fn redis_address(&self) -> SocketAddr {
        address(&self.server, "store-resp")
    }
}

impl TestStore {
    pub(crate) fn new(server: StoreServer, channel: Channel) -> Self {
        Self::with_channels(server, channel.clone(), channel)
    }

    fn with_channels(server: StoreServer, channel: Channel, operator_channel: Channel) -> Self {
        let max = switchboard_api::limits::GRPC_MESSAGE_BYTES_MAX;
        Self {
            sessions: SessionServiceClient::new(channel.clone()),
            mailboxes: MailboxServiceClient::new(channel.clone())
                .max_decoding_message_size(max)
                .max_encoding_message_size(usize::MAX),
            gateways: GatewayServiceClient::new(channel.clone()),
            cluster: ClusterServiceClient::new(operator_channel.clone()),
            channel,
            operator_channel,
            server,
        }
    }

    /// Registers a process and returns its id and incarnation.
    pub(crate) async fn register(&mut self, name: &str, kind: Kind) -> (u32, u64) {
        let request = v1::RegisterRequest {
            name: name.to_owned(),
            address: "127.0.0.1:1".to_owned(),
            kind: kind.into(),
            ..Default::default()
        };
        let register = async || self.gateways.register(request.clone()).await;
        let registered = retry_unavailable(register).await.into_inner();
        (registered.gateway_id, registered.incarnation)
    }

    /// Claims a device for a gateway. Retries while the shard has no leader.
    pub(crate) async fn claim(
        &mut self,
        (gateway_id, incarnation): (u32, u64),
        device: DeviceRef,
        connection_id: u64,
    ) -> claim_response::Result {
        let item =
            claim_request::Item { device: Some(device), connection_id, ..Default::default() };
        let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
        wait_for("a final result", async || {
            let response =
                retry_unavailable(async || self.sessions.claim(request.clone()).await).await;
            let result = single(response.into_inner().results);
            (result.status() != ItemStatus::Unavailable).then_some(result)
        })
        .await
    }

    /// Enqueues one message.
    pub(crate) async fn enqueue(
        &mut self,
        item: enqueue_request::Item,
    ) -> enqueue_response::Result {
        let request = v1::EnqueueRequest { items: vec![item] };
        single(self.mailboxes.enqueue(request).await.expect("answered").into_inner().results)
    }

    /// Fetches the first page of a mailbox.
    pub(crate) async fn fetch(&mut self, device: DeviceRef) -> v1::FetchResponse {
        let request = v1::FetchRequest { device: Some(device), ..v1::FetchRequest::default() };
        retry_unavailable(async || self.mailboxes.fetch(request.clone()).await).await.into_inner()
    }

    /// Acknowledges messages. Retries while the shard has no leader.
    pub(crate) async fn ack(
        &mut self,
        device: DeviceRef,
        epoch: u64,
        up_to_seq: u64,
    ) -> v1::ack_response::Result {
        let item =
            v1::ack_request::Item { device: Some(device), epoch, up_to_seq, seqs: Vec::new() };
        let request = v1::AckRequest { items: vec![item], ..Default::default() };
        wait_for("a final result", async || {
            let response =
                retry_unavailable(async || self.mailboxes.ack(request.clone()).await).await;
            let result = single(response.into_inner().results);
            (result.status() != ItemStatus::Unavailable).then_some(result)
        })
        .await
    }

    /// Locates one user with the request's consistency. Retries while the shard has no leader.
    pub(crate) async fn locate_with(
        &mut self,
        request: v1::LocateRequest,
    ) -> v1::locate_response::Result {
        wait_for("a final result", async || {
            let located =
                retry_unavailable(async || self.sessions.locate(request.clone()).await).await;
            let result = single(located.into_inner().results);
            (result.status() != ItemStatus::Unavailable).then_some(result)
        })
        .await
    }

    /// Locates one user by a linearizable read.
    pub(crate) async fn locate(&mut self, user: &[u8]) -> v1::locate_response::Result {
        let users = vec![Bytes::copy_from_slice(user)];
        let request =
            v1::LocateRequest { users, read: v1::Read::Linearizable.into(), packed: false };
        self.locate_with(request).await
    }
}

/// Claims bob's device with a push token, and returns why the token was not stored, or an empty
/// string if it was stored.
pub(crate) async fn claim_with_token(
    store: &mut TestStore,
    (gateway_id, incarnation): (u32, u64),
    push_token: &str,
) -> String {
    let item = claim_request::Item {
        device: Some(device("bob", 1)),
        connection_id: 1,
        push_token: push_token.to_owned(),
        ..Default::default()
    };
    let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
    wait_for("the device is claimed", async || {
        let claim = async || store.sessions.claim(request.clone()).await;
        let result = single(retry_unavailable(claim).await.into_inner().results);
        (result.status() == ItemStatus::Ok).then_some(result.push_token_error)
    })
    .await
}

/// The push token of bob's device.
pub(crate) async fn push_token(store: &mut TestStore) -> String {
    let device = Some(device("bob", 1));
    let item = v1::stat_request::Item { device, with_push_token: true };
    let request = v1::StatRequest { items: vec![item], ..Default::default() };
    single(store.mailboxes.stat(request).await.unwrap().into_inner().results).push_token
}

/// Forgets a push token of bob's device.
pub(crate) async fn forget_push_token(store: &mut TestStore, token: &str) -> ItemStatus {
    let device = Some(device("bob", 1));
    let push_token = token.to_owned();
    let item = v1::forget_push_token_request::Item { device, push_token };
    let request = v1::ForgetPushTokenRequest { items: vec![item], ..Default::default() };
    single(store.sessions.forget_push_token(request).await.unwrap().into_inner().results).status()
}

/// The result of a batch with one item.
pub(crate) fn single<T>(results: Vec<T>) -> T {
    let [result] = <[T; 1]>::try_from(results).ok().expect("one result for one item");
    result
}

pub(crate) fn device(user: &str, device: u32) -> DeviceRef {
    DeviceRef { user: Bytes::copy_from_slice(user.as_bytes()), device }
}

/// A message whose id contains `n`.
pub(crate) fn message(from: &str, to: &str, n: u64, body: &[u8]) -> enqueue_request::Item {
    enqueue_request::Item {
        to: Some(device(to, 0)),
        message_id: id(n),
        from: Some(device(from, 1)),
        body: Bytes::copy_from_slice(body),
        ..enqueue_request::Item::default()
    }
}

/// A message id that contains `n`.
pub(crate) fn id(n: u64) -> Bytes {
    Bytes::copy_from_slice(&u128::from(n).to_be_bytes())
}

/// Checks the status of an item.
#[track_caller]
pub(crate) fn assert_status(found: i32, expected: ItemStatus) {
    assert_eq!(ItemStatus::try_from(found), Ok(expected));
}

/// Checks the code, reason and domain of an error, and whether it suggests a retry.
#[track_caller]
pub(crate) fn assert_error(status: &Status, code: Code, reason: &str, is_retryable: bool) {
    assert_eq!(status.code(), code, "{status:?}");
    let details = status.get_error_details();
    let info = details.error_info().expect("an ErrorInfo");
    assert_eq!((info.reason.as_str(), info.domain.as_str()), (reason, "switchboard"));
    assert_eq!(details.retry_info().is_some(), is_retryable, "{details:?}");
}
