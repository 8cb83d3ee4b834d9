//! Bursts of large requests and replies at nodes with little memory.

use bytes::Bytes;
use futures::future::join_all;
use serde_json::json;
use switchboard_api::rpc::{AnyMessage, WireCodec};
use switchboard_api::v1::{self, ValueRef, ValueWrite, value_service_client::ValueServiceClient};
use switchboard_harness::RespClient;
use switchboard_process::budget::{Charge, ClientAccount};
use switchboard_store::StoreConfig;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, transport::Channel};

use crate::{
    cluster::TestStores,
    harness::{TestStore, address, assert_error, config, member_config, single},
    http_api::create_back_end,
    memory::Container,
    retries::{retry_unavailable, wait_until},
    values::write_at,
};

/// The clients get 8 MiB of it.
const NODE_MIB: u64 = 40;
pub(crate) const VALUE_BYTES: usize = 400_000;
/// So many values are three times what the clients get.
const BURST: usize = 60;

pub(crate) struct SmallNode {
    pub(crate) store: TestStore,
    _files: (TempDir, Container),
}

impl SmallNode {
    /// Starts a node that has the large value `page`.
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut StoreConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let container = Container::with_mib(NODE_MIB);
        let mut config = config(dir.path());
        change(&mut config);
        let store = container.start(config).await;
        write_at(&store, put("page")).await;
        Self { store, _files: (dir, container) }
    }

    pub(crate) async fn shutdown(self) {
        wait_for_empty_budget(&self.store).await;
        self.store.server.shutdown().await;
    }
}

/// Starts three nodes that have the large value `page`.
pub(crate) async fn start_small_cluster() -> (TestStores, Container) {
    let container = Container::with_mib(NODE_MIB);
    let mut nodes = TestStores { dirs: Vec::new(), stores: Vec::new() };
    for node_id in 1..=3 {
        let dir = tempfile::tempdir().unwrap();
        nodes.stores.push(container.start(member_config(dir.path(), node_id)).await);
        nodes.dirs.push(dir);
    }
    let nodes = nodes.form_cluster().await;
    write_at(&nodes.stores[0], put("page")).await;
    (nodes, container)
}

fn put(key: &str) -> ValueWrite {
    ValueWrite::put(ValueRef::new(key.to_owned()), vec![b'x'; VALUE_BYTES])
}

/// Returns the length of the value, or `None` if there is none.
pub(crate) async fn read(channel: &Channel, key: &str) -> Option<usize> {
    let keys = vec![ValueRef::new(key.to_owned())];
    let request = v1::GetValuesRequest { keys, ..Default::default() };
    let mut values = ValueServiceClient::new(channel.clone());
    let response = retry_unavailable(async || values.get(request.clone()).await).await;
    single(response.into_inner().results).value.map(|value| value.data.len())
}

pub(crate) async fn wait_for_empty_budget(store: &TestStore) {
    let budget = &store.server.node().budget;
    wait_until("all charges have ended", async || budget.bytes() == 0).await;
}

/// A connection that sends its calls, and never reads a reply.
async fn connect_without_reading(store: &TestStore) -> Channel {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}", relay.local_addr().unwrap());
    let mut node = TcpStream::connect(address(&store.server, "store-grpc")).await.unwrap();
    tokio::spawn(async move {
        let (mut client, _) = relay.accept().await.unwrap();
        let _ = tokio::io::copy(&mut client, &mut node).await;
    });
    Channel::from_shared(uri).unwrap().initial_stream_window_size(1).connect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_large_reads_waits_for_room_at_the_leader_and_at_its_followers() {
    let (nodes, _container) = start_small_cluster().await;
    for store in &nodes.stores {
        let lengths = join_all((0..BURST).map(|_| read(&store.channel, "page"))).await;
        assert_eq!(lengths, [Some(VALUE_BYTES); BURST]);
        let replies =
            RespClient::connect(store).await.pipeline(vec!["GET page".to_owned(); 6]).await;
        assert!(replies.iter().all(|reply| reply.len() == VALUE_BYTES));
    }
    for store in &nodes.stores {
        wait_for_empty_budget(store).await;
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_without_room_is_refused_and_has_no_effect() {
    let node = SmallNode::start().await;
    let channel = &node.store.channel;
    let budget = &node.store.server.node().budget;
    let mut taken = Vec::new();
    loop {
        let mut charge = Charge::new(&ClientAccount::open_lasting(budget), 0);
        if charge.try_add_request(VALUE_BYTES).is_err() {
            break;
        }
        taken.push(charge);
    }
    let request = v1::WriteValuesRequest { writes: vec![put("refused")] };
    let write = async |_| ValueServiceClient::new(channel.clone()).write(request.clone()).await;
    for refused in join_all((0..BURST).map(write)).await {
        assert_error(&refused.unwrap_err(), Code::ResourceExhausted, "OVERLOADED", true);
    }
    assert_eq!(read(channel, "refused").await, None);
    write_at(&node.store, ValueWrite::put(ValueRef::new("small"), "passes")).await;
    drop(taken);
    write_at(&node.store, put("later")).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_are_closed_when_another_needs_their_room() {
    let node = SmallNode::start().await;
    for _ in 0..2 {
        let channel = connect_without_reading(&node.store).await;
        for _ in 0..BURST {
            let mut values = ValueServiceClient::new(channel.clone());
            let keys = vec![ValueRef::new("page")];
            let request = v1::GetValuesRequest { keys, ..Default::default() };
            tokio::spawn(async move { values.get(request).await });
        }
    }
    let budget = &node.store.server.node().budget;
    wait_until("the replies wait", async || budget.bytes() >= 4 * VALUE_BYTES).await;
    assert_eq!(read(&node.store.channel, "none").await, None);
    assert_eq!(read(&node.store.channel, "page").await, Some(VALUE_BYTES));
    node.store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_millions_of_items_is_refused_before_it_is_decoded() {
    let node = SmallNode::start().await;
    let request = Bytes::from([0x0a, 0].repeat(1_000_000));
    let mut grpc = tonic::client::Grpc::new(node.store.channel.clone());
    grpc.ready().await.unwrap();
    let path = "/switchboard.v1.ValueService/Write".parse().unwrap();
    let message = tonic::Request::new(AnyMessage::new(request));
    let codec = WireCodec::<Bytes>::default();
    let refusal = grpc.unary(message, path, codec).await.unwrap_err();
    assert_error(&refusal, Code::InvalidArgument, "TOO_MANY_ITEMS", false);
    assert!(refusal.message().contains("entries in its lists"), "{refusal}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_reply_beyond_the_memory_is_refused_by_name() {
    let node = SmallNode::start().await;
    let mut client = RespClient::connect(&node.store).await;
    let refusal = client.call(&format!("MGET{}", " page none".repeat(BURST))).await;
    assert!(refusal.starts_with("-ERR the reply is too large"), "{refusal:.80}");
    assert_eq!(client.call("MGET page none").await.len(), VALUE_BYTES + "[ nil]".len());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_large_http_requests_waits_for_room() {
    let node = SmallNode::start().await;
    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let body = json!({ "text": "y".repeat(VALUE_BYTES) }).to_string();
    for (method, body) in [("PUT", &body[..]), ("GET", "")] {
        // A request that has waited too long is refused, and may be repeated.
        let succeeds =
            async || back_end.request(method, "/v1/values/page", body).await.status == 200;
        join_all((0..BURST).map(|_| wait_until("an answer", &succeeds))).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_redis_command_is_not_read_while_it_has_no_room() {
    let node = SmallNode::start().await;
    let budget = &node.store.server.node().budget;
    let value = vec![b'y'; VALUE_BYTES];
    let words: [&[u8]; 3] = [b"SET", b"page", &value];
    // More than the budget, unless most of the clients wait.
    let count = budget.bytes_max() / VALUE_BYTES + 4;
    let set = async |_| RespClient::connect(&node.store).await.call_with(&words).await;
    assert_eq!(join_all((0..count).map(set)).await, vec!["OK"; count]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_and_watched_keys_are_refused_when_they_have_filled_their_memory() {
    const NAME_BYTES: usize = 8_000;
    let node = SmallNode::start().await;
    let names_max = node.store.server.node().budget.bytes_max() / NAME_BYTES;
    let mut greedy = RespClient::connect(&node.store).await;
    let mut other = RespClient::connect(&node.store).await;
    let mut fill = async |command: &str| {
        for number in 0..names_max {
            let reply = greedy.call(&format!("{command} {{page}}{number:0NAME_BYTES$}")).await;
            if reply.starts_with('-') {
                assert!(reply.starts_with("-OOM the subscriptions and watched keys"), "{reply}");
                other.expect("SUBSCRIBE news => [subscribe news 1]\nRESET => RESET").await;
                other.expect("WATCH page => OK\nUNWATCH => OK").await;
                assert_eq!(greedy.call("RESET").await, "RESET");
                return number;
            }
        }
        panic!("`{command}` is never refused");
    };
    // Each round gets the room that the one before has had.
    let accepted = fill("SUBSCRIBE").await;
    assert!(accepted > names_max / 3, "{accepted}");
    assert_eq!(fill("WATCH").await, accepted);
    assert_eq!(fill("SUBSCRIBE").await, accepted);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_node_caches_only_as_many_scripts_as_it_can_afford() {
    const SCRIPT_BYTES: usize = 30_000;
    let node = SmallNode::start().await;
    let mut client = RespClient::connect(&node.store).await;
    let digest =
        client.call_with(&[b"EVAL", b"return redis.sha1hex(ARGV[1])", b"0", b"return 1"]).await;
    assert_eq!(client.call_with(&[b"EVAL", b"return 1", b"0"]).await, "1");
    assert_eq!(client.call(&format!("SCRIPT EXISTS {digest}")).await, "[1]");
    for number in 0..node.store.server.node().budget.bytes_max() / 2 / SCRIPT_BYTES {
        let source = format!("return 2 --{number:0SCRIPT_BYTES$}");
        assert_eq!(client.call_with(&[b"EVAL", source.as_bytes(), b"0"]).await, "2");
    }
    assert_eq!(client.call(&format!("SCRIPT EXISTS {digest}")).await, "[0]");
    node.shutdown().await;
}
