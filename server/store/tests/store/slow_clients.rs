//! Clients that send or read slowly, at nodes with little memory.

use std::{net::SocketAddr, time::Duration};

use futures::future::join_all;
use switchboard_api::v1::{self, ValueRef, ValueWrite, value_service_client::ValueServiceClient};
use switchboard_harness::RespClient;
use switchboard_process::{
    budget::CutReason,
    tls::{CertificateAuthority, CertificateRole},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::sleep,
};

use crate::{
    client_memory::{SmallNode, VALUE_BYTES, read, start_small_cluster, wait_for_empty_budget},
    harness::TestStore,
    http_api::{BackEnd, create_back_end, send_request},
    resp::connect_over_tls,
    retries::wait_until,
    roles::issue,
    values::write_at,
};

const SESSION_BYTES: usize = 100_000;

fn encode_set(key: &str, len: usize) -> Vec<u8> {
    let value = "x".repeat(len);
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${len}\r\n{value}\r\n", key.len()).into_bytes()
}

fn encode_http_head(back_end: &BackEnd, target: &str, length: &str) -> String {
    let key = &back_end.key;
    format!("{target} HTTP/1.1\r\nHost: store\r\nAuthorization: Bearer {key}\r\n{length}\r\n\r\n")
}

fn encode_json(len: usize) -> String {
    format!(r#"{{"text":"{}"}}"#, "x".repeat(len))
}

fn encode_put(back_end: &BackEnd, len: usize) -> Vec<u8> {
    let body = encode_json(len);
    let length = format!("Content-Length: {}", body.len());
    (encode_http_head(back_end, "PUT /v1/values/session", &length) + &body).into_bytes()
}

async fn send(address: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(bytes).await.unwrap();
    socket
}

async fn read_status(socket: &mut TcpStream) -> String {
    let mut line = [0; "HTTP/1.1 200".len()];
    socket.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line["HTTP/1.1 ".len()..]).into_owned()
}

async fn trickle(
    socket: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    piece: usize,
    pause: Duration,
) {
    for piece in bytes.chunks(piece) {
        socket.write_all(piece).await.unwrap();
        socket.flush().await.unwrap();
        sleep(pause).await;
    }
}

fn assert_no_cuts(store: &TestStore) {
    let pressure = store.server.node().budget.pressure();
    assert_eq!(CutReason::ALL.map(|reason| pressure.cuts(reason)), [0; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn half_read_uploads_that_exceed_the_memory_all_finish() {
    const PIECE: usize = 10_000;
    const PAUSE: Duration = Duration::from_millis(100);
    let node = SmallNode::start().await;
    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let by_redis = join_all((0..25).map(async |_| {
        let mut client = RespClient::connect(&node.store).await;
        trickle(client.stream.get_mut(), &encode_set("session", VALUE_BYTES), PIECE, PAUSE).await;
        assert_eq!(client.read().await, "OK");
    }));
    let by_http = join_all((0..25).map(async |_| {
        let mut socket = send(back_end.store, b"").await;
        trickle(&mut socket, &encode_put(&back_end, VALUE_BYTES), PIECE, PAUSE).await;
        assert_eq!(read_status(&mut socket).await, "200");
    }));
    tokio::join!(by_redis, by_http);
    assert_no_cuts(&node.store);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_is_charged_for_the_bytes_that_have_arrived() {
    let node = SmallNode::start().await;
    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let body = encode_json(20_000);
    let head = encode_http_head(&back_end, "PUT /v1/values/cart", "Transfer-Encoding: chunked");
    let chunked = format!("{head}{:x}\r\n{body}\r\n", body.len());
    let mut uploads = Vec::new();
    for _ in 0..2 {
        uploads.push(send(back_end.store, chunked.as_bytes()).await);
    }
    let announced = send(back_end.store, &encode_put(&back_end, 1_400_000)[..20_000]).await;
    let budget = &node.store.server.node().budget;
    wait_until("the bytes are counted", async || budget.bytes() > 55_000).await;
    assert!(budget.bytes() < 65_000, "{}", budget.bytes());
    write_at(&node.store, ValueWrite::put(ValueRef::new("other"), vec![1; SESSION_BYTES])).await;
    for mut upload in uploads {
        upload.write_all(b"0\r\n\r\n").await.unwrap();
        assert_eq!(read_status(&mut upload).await, "200");
    }
    drop(announced);
    node.shutdown().await;
}

/// Each of the transfers outlasts the longest pause, and a burst of reads lacks room meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_pause_ends_a_slow_transfer() {
    const PIECES: usize = 130;
    const PAUSE: Duration = Duration::from_millis(200);
    let node = SmallNode::start().await;
    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let command = encode_set("session", SESSION_BYTES);
    let by_redis = async {
        let mut client = RespClient::connect(&node.store).await;
        trickle(client.stream.get_mut(), &command, SESSION_BYTES / PIECES, PAUSE).await;
        assert_eq!(client.read().await, "OK");
    };
    let by_http = async {
        let mut socket = send(back_end.store, b"").await;
        let request = encode_put(&back_end, SESSION_BYTES);
        trickle(&mut socket, &request, SESSION_BYTES / PIECES, PAUSE).await;
        assert_eq!(read_status(&mut socket).await, "200");
    };
    let paused = async {
        let mut client = RespClient::connect(&node.store).await;
        client.stream.write_all(&command[..SESSION_BYTES / 2]).await.unwrap();
        let mut socket = send(back_end.store, &encode_put(&back_end, SESSION_BYTES)[..500]).await;
        assert_eq!(read_status(&mut socket).await, "408");
        assert_eq!(client.stream.read(&mut [0]).await.unwrap(), 0);
    };
    let burst = async {
        let channel = &node.store.channel;
        let others = [&node.store.operator_channel, channel];
        join_all((0..60).map(|number| read(others[number % 2], "page"))).await
    };
    tokio::join!(by_redis, by_http, paused, burst);
    let pressure = node.store.server.node().budget.pressure();
    assert_eq!(CutReason::ALL.map(|reason| pressure.cuts(reason)), [2, 0, 0]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_are_cut_for_those_that_wait_and_raise_the_alarm() {
    let mut node = SmallNode::start().await;
    let mut stalled = JoinSet::new();
    for _ in 0..10 {
        let mut client = RespClient::connect(&node.store).await;
        stalled.spawn(async move {
            let command = encode_set("session", VALUE_BYTES);
            // The node may close the connection at any time.
            drop(client.stream.write_all(&command[..VALUE_BYTES - 1]).await);
            drop(client.stream.read(&mut [0]).await);
        });
    }
    let budget = node.store.server.node().budget.clone();
    wait_until("uploads wait", async || budget.pressure().waiting_calls() > 0).await;
    let mut client = RespClient::connect(&node.store).await;
    assert_eq!(client.call("SET small passes").await, "OK");
    client.stream.write_all(&encode_set("large", VALUE_BYTES)).await.unwrap();
    assert_eq!(client.read().await, "OK");
    wait_until("a cut", async || budget.pressure().cuts(CutReason::Slow) > 0).await;
    let status = node.store.cluster.status(v1::StatusRequest::default()).await.unwrap();
    assert!(status.into_inner().alarm_names.contains(&"client_memory".to_owned()));
    stalled.shutdown().await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_of_long_pipelines_get_all_replies_and_each_write_runs_once() {
    const WORKERS: usize = 4;
    const ROUNDS: usize = 40;
    let (nodes, _container) = start_small_cluster().await;
    for (number, store) in nodes.stores.iter().enumerate() {
        let work = async |worker| {
            // A write with a large reply can no more be dropped than repeated.
            let counter = format!("{{page}}:{number}:{worker}");
            let round = format!("GETEX page EX 900\r\nINCR {counter}\r\n");
            let mut client = RespClient::connect(store).await;
            client.stream.write_all(round.repeat(ROUNDS).as_bytes()).await.unwrap();
            let mut page = vec![0; format!("${VALUE_BYTES}\r\n\r\n").len() + VALUE_BYTES];
            for count in 1..=ROUNDS {
                client.stream.read_exact(&mut page).await.unwrap();
                assert_eq!(client.read().await, count.to_string());
            }
        };
        join_all((0..WORKERS).map(work)).await;
        assert_no_cuts(store);
        wait_for_empty_budget(store).await;
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_connections_that_each_read_a_large_value_wait_for_each_other() {
    let (nodes, _container) = start_small_cluster().await;
    for store in &nodes.stores {
        let get = async |_| RespClient::connect(store).await.call("GET page").await.len();
        assert_eq!(join_all((0..40).map(get)).await, [VALUE_BYTES; 40]);
        assert_no_cuts(store);
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_keys_in_several_shards_wait_for_each_other() {
    let node = SmallNode::start().await;
    let get = async |_| RespClient::connect(&node.store).await.call("MGET page none page").await;
    for reply in join_all((0..30).map(get)).await {
        assert!(reply.len() > 2 * VALUE_BYTES, "{reply:.80}");
    }
    assert_no_cuts(&node.store);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_replies_stop_the_commands_of_their_connection() {
    const ROUNDS: usize = 200;
    let node = SmallNode::start().await;
    let mut client = RespClient::connect(&node.store).await;
    let pipeline = "INCR {page}:rounds\r\nGET page\r\n".repeat(ROUNDS);
    client.stream.write_all(pipeline.as_bytes()).await.unwrap();
    let mut other = RespClient::connect(&node.store).await;
    wait_until("the pipeline runs", async || other.call("GET {page}:rounds").await != "nil").await;
    let mut page = vec![0; format!("${VALUE_BYTES}\r\n\r\n").len() + VALUE_BYTES];
    for count in 1..=ROUNDS {
        let executed: usize = other.call("GET {page}:rounds").await.parse().unwrap();
        assert!(executed < count + ROUNDS / 2, "{executed} rounds have run for {count} read");
        assert_eq!(client.read().await, count.to_string());
        client.stream.read_exact(&mut page).await.unwrap();
    }
    assert_no_cuts(&node.store);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_can_never_fit_gets_an_error_that_names_the_limit() {
    let node = SmallNode::start().await;
    let budget = node.store.server.node().budget.clone();
    let limit = budget.request_bytes_max().to_string();
    let count = 2 * budget.bytes_max() / VALUE_BYTES;
    let value = vec![b'x'; VALUE_BYTES];
    let mut client = RespClient::connect(&node.store).await;

    let pairs = [&b"key"[..], &value].repeat(count);
    let refusal = client.call_with(&[&[&b"MSET"[..]], &pairs[..]].concat()).await;
    assert!(refusal.starts_with("-ERR the command is too large") && refusal.contains(&limit));

    assert_eq!(client.call("MULTI").await, "OK");
    let mut replies = Vec::new();
    for _ in 0..count {
        replies.push(client.call_with(&[b"SET", b"key", &value]).await);
    }
    assert!(replies[count - 1].contains(&limit), "{replies:?}");
    client.expect("EXEC => -EXECABORT\nGET key => nil").await;

    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let headers = format!("Host: store\r\nAuthorization: Bearer {}", back_end.key);
    let body = encode_json(budget.request_bytes_max());
    let refusal = send_request(back_end.store, ("PUT", "/v1/values/key"), &headers, &body).await;
    assert!(refusal.status == 413 && refusal.text.contains(&limit), "{}", refusal.text);

    let pipeline = [b"GET page\r\n".repeat(100), encode_set("key", VALUE_BYTES).repeat(2 * count)];
    client.stream.write_all(&pipeline.concat()).await.unwrap();
    let mut replies = String::new();
    client.stream.read_to_string(&mut replies).await.unwrap();
    let last = replies.lines().last().unwrap();
    assert!(last.starts_with("-ERR the pipeline is too long"), "{last:.80}");
    assert!(last.contains(&budget.backlog_bytes_max().to_string()), "{last}");
    assert_no_cuts(&node.store);
    drop(client);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_reads_by_grpc_wait_for_their_replies_and_are_not_refused() {
    let node = SmallNode::start().await;
    write_at(&node.store, ValueWrite::put(ValueRef::new("session"), vec![1; 30_000])).await;
    let request =
        v1::GetValuesRequest { keys: vec![ValueRef::new("session")], ..Default::default() };
    let get = async |_| {
        let mut values = ValueServiceClient::new(node.store.channel.clone());
        values.get(request.clone()).await.map(drop).unwrap();
    };
    // Their requests alone are twice what one connection may have of the shares.
    join_all((0..800).map(get)).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http_client_that_closes_its_sending_side_gets_its_answer() {
    let node = SmallNode::start().await;
    let (back_end, _) = create_back_end(&node.store, &["values"]).await;
    let head = encode_http_head(&back_end, "POST /v1/values/visits/increment", "Content-Length: 8");
    for count in 1..=20 {
        let mut socket = send(back_end.store, format!(r#"{head}{{"by":1}}"#).as_bytes()).await;
        socket.shutdown().await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(&format!(r#""number":{count},"#)), "{response}");
    }
    let mut cut_short = send(back_end.store, format!("{head}{{").as_bytes()).await;
    cut_short.shutdown().await.unwrap();
    assert_eq!(read_status(&mut cut_short).await, "400");
    node.shutdown().await;
}

async fn start_node_with_tls(authority: &CertificateAuthority) -> SmallNode {
    let credentials = issue(authority, CertificateRole::Node);
    SmallNode::start_with(|config| {
        config.tls_resp_cert = credentials.cluster_cert;
        config.tls_resp_key = credentials.cluster_key;
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_clients_over_tls_wait_for_memory_and_are_not_cut() {
    const ROUNDS: usize = 40;
    const PIECE: usize = 20_000;
    const PAUSE: Duration = Duration::from_millis(20);
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let node = start_node_with_tls(&authority).await;
    let uploads = join_all((0..25).map(async |_| {
        let mut socket = connect_over_tls(&node.store.server, &authority).await;
        trickle(&mut socket, &encode_set("session", VALUE_BYTES), PIECE, PAUSE).await;
        let mut reply = [0; "+OK\r\n".len()];
        socket.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"+OK\r\n");
    }));
    let pipelines = join_all((0..2).map(async |worker| {
        let mut socket = connect_over_tls(&node.store.server, &authority).await;
        let round = format!("INCR {{page}}:{worker}\r\nGET page\r\n");
        trickle(&mut socket, round.repeat(ROUNDS).as_bytes(), PIECE, PAUSE).await;
        for count in 1..=ROUNDS {
            let head = format!(":{count}\r\n${VALUE_BYTES}\r\n");
            let mut replies = vec![0; head.len() + VALUE_BYTES + "\r\n".len()];
            socket.read_exact(&mut replies).await.unwrap();
            assert!(replies.starts_with(head.as_bytes()), "round {count}");
            sleep(PAUSE).await;
        }
    }));
    tokio::join!(uploads, pipelines);
    assert_no_cuts(&node.store);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_client_that_closes_its_sending_side_gets_all_replies() {
    const ROUNDS: usize = 20;
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let node = start_node_with_tls(&authority).await;
    for sends_alert in [true, false] {
        let mut socket = connect_over_tls(&node.store.server, &authority).await;
        let pipeline = format!("GET page\r\nINCR {{page}}:{sends_alert}\r\n").repeat(ROUNDS);
        socket.write_all(format!("{pipeline}DEL page").as_bytes()).await.unwrap();
        socket.flush().await.unwrap();
        if sends_alert {
            socket.shutdown().await.unwrap();
        } else {
            let (plain, _) = socket.get_mut().get_mut();
            plain.shutdown().await.unwrap();
        }
        let mut replies = String::new();
        socket.read_to_string(&mut replies).await.unwrap();
        assert!(replies.ends_with(&format!("x\r\n:{ROUNDS}\r\n")), "alert: {sends_alert}");
    }
    node.shutdown().await;
}
