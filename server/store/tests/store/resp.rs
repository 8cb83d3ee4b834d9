//! The Redis protocol, where it differs from Redis or has limits. `scripts/redis-replies` compares the rest.

use std::sync::Arc;

use switchboard_api::{
    limits::VALUE_BYTES_MAX,
    v1::{self, api_key_service_client::ApiKeyServiceClient},
};
use switchboard_process::tls::{CertificateAuthority, CertificateRole};
use switchboard_store::{StoreConfig, StoreServer};
use switchboard_transport::{KeepAlive, endpoint};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, pem::PemObject as _},
    },
};

use crate::{
    harness::{TestStore, address, config, start, start_configured},
    http_api::create_back_end,
    retries::DEADLINE,
    roles::issue,
};

/// Writes everything before it reads, as most clients do with a pipeline.
async fn exchange(server: &StoreServer, input: &str) -> Vec<String> {
    let mut socket = TcpStream::connect(address(server, "store-resp")).await.unwrap();
    socket.write_all(input.as_bytes()).await.unwrap();
    let _ = socket.shutdown().await;
    let mut output = String::new();
    socket.read_to_string(&mut output).await.unwrap();
    output.lines().map(str::to_owned).collect()
}

pub(crate) async fn connect_over_tls(
    server: &StoreServer,
    authority: &CertificateAuthority,
) -> BufReader<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.certificate()).unwrap()).unwrap();
    let provider = tokio_rustls::rustls::crypto::aws_lc_rs::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let tls = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
    let resp = address(server, "store-resp");
    let socket = TcpStream::connect(resp).await.unwrap();
    BufReader::new(TlsConnector::from(tls).connect(resp.ip().into(), socket).await.unwrap())
}

fn set(key: &str, len: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${len}\r\n{}\r\n", key.len(), "x".repeat(len))
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_refused_has_no_effect() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await.server;
    exchange(&server, "SET k \"a\\x20b\"\n").await;
    let long_key = format!("DEL k {}\nPING\n", "k".repeat(8_193));
    for (input, replies) in [
        (
            &*(set("k", VALUE_BYTES_MAX + 1) + "PING\n"),
            &["-ERR the value is too large", "+PONG"][..],
        ),
        (&(set("k", 2 * VALUE_BYTES_MAX) + "PING\n"), &["-ERR the command is too large", "+PONG"]),
        (&long_key, &["-ERR `key` has 8193 bytes", "+PONG"]),
        ("MULTI\nDEL k\nDEL\nEXEC\n", &["+OK", "+QUEUED", "-ERR wrong number", "-EXECABORT"]),
        ("MULTI\nDEL k\n", &["+OK", "+QUEUED"]),
        ("\"a\\r\\n+OK\"\n", &["-ERR unknown command 'a  +OK'"]),
        ("POST / HTTP/1.1\r\nHost: localhost\r\n\r\nDEL k\r\n", &["-ERR this port speaks"]),
        ("*1\r\n$99999999999\r\nDEL k\n", &["-ERR Protocol error: invalid bulk length"]),
        ("*1\r\n*1\r\nDEL k\n", &["-ERR Protocol error"]),
        ("*2\r\n$3\r\nDEL\r\n$1\r\nk", &[]),
        ("SET k c IFEQ a\nSET k c IFNE 'a b' GET\n", &["$-1", "$3", "a b"]),
    ] {
        let found = exchange(&server, input).await;
        let is_expected = found.iter().zip(replies).all(|(line, start)| line.starts_with(start));
        assert!(is_expected && found.len() == replies.len(), "{found:?}");
    }
    assert_eq!(exchange(&server, "GET k\n").await, ["$3", "a b"]);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_that_exceeds_the_buffers_of_the_sockets_is_answered() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await.server;
    let put = set("k", VALUE_BYTES_MAX);
    let replies =
        exchange(&server, &[&*put, &"GET k\n".repeat(30), &put.repeat(30)].concat()).await;
    assert_eq!(replies.iter().filter(|line| line.len() == VALUE_BYTES_MAX).count(), 30);
    assert_eq!(replies.iter().filter(|line| *line == "+OK").count(), 31);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_pipeline_of_small_reads_may_be_written_before_any_reply_is_read() {
    const READS: usize = 30_000;
    const SESSION_BYTES: usize = 1_024;
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await.server;
    let key = "k".repeat(400);
    exchange(&server, &set(&key, SESSION_BYTES)).await;
    let get = format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len());
    let replies = exchange(&server, &get.repeat(READS)).await;
    assert_eq!(replies.iter().filter(|line| line.len() == SESSION_BYTES).count(), READS);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_beyond_the_limit_gets_an_error_and_no_stall() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await.server;
    let put = set("k", VALUE_BYTES_MAX);
    let replies =
        exchange(&server, &[&*put, &"GET k\n".repeat(60), &put.repeat(200)].concat()).await;
    assert_eq!(replies.iter().filter(|line| line.len() == VALUE_BYTES_MAX).count(), 60);
    assert!(replies.last().unwrap().starts_with("-ERR the pipeline is too long"));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_memory_limit_new_values_are_refused_and_old_ones_stay() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.limits.value_memory_bytes_max = 1 << 20;
    let TestStore { server, mut cluster, .. } = start_configured(config).await.unwrap();
    let puts: String = (0..400).map(|n| set(&n.to_string(), 4_000)).collect();
    let replies = exchange(&server, &puts).await;
    let stored = replies.iter().filter(|line| *line == "+OK").count();
    assert!((200..262).contains(&stored) && replies[399].starts_with("-OOM"), "{stored}");
    let alarms = cluster.status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
    assert!(alarms.iter().any(|it| it.contains("value_memory_bytes_max")), "{alarms:?}");
    let replies = exchange(&server, "DBSIZE\nEXPIRE 0 9000\nDEL 0\nSET 0 x\n").await;
    assert_eq!(replies, [&format!(":{stored}"), ":1", ":1", "+OK"]);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_logs_in_over_tls_and_loses_access_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let credentials = issue(&authority, CertificateRole::Node);
    let tls_resp_cert = credentials.cluster_cert.clone();
    let tls_resp_key = credentials.cluster_key.clone();
    let config = StoreConfig {
        credentials,
        tls_resp_cert,
        tls_resp_key,
        ..config(&dir.path().join("data"))
    };
    let server = switchboard_store::start(config).await.unwrap();
    let operator = issue(&authority, CertificateRole::Operator).load().unwrap();
    let keep_alive = KeepAlive { interval: DEADLINE, timeout: DEADLINE };
    let grpc =
        endpoint(&address(&server, "store-grpc").to_string(), DEADLINE, keep_alive, &operator);
    let store = TestStore::new(server, grpc.unwrap().connect_lazy());
    let (shop, id) = create_back_end(&store, &["values"]).await;
    let (other, _) = create_back_end(&store, &["users:read"]).await;

    let mut socket = connect_over_tls(&store.server, &authority).await;
    let mut expect = async |command: &str, start: &str| {
        socket.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        socket.read_line(&mut reply).await.unwrap();
        assert!(reply.starts_with(start), "{reply}");
    };
    expect("HELLO 3", "-NOAUTH").await;
    expect("AUTH wrong", "-WRONGPASS").await;
    expect(&format!("AUTH {}", other.key), "-NOPERM").await;
    expect("INCR n", "-NOAUTH").await;
    expect(&format!("AUTH default {}", shop.key), "+OK").await;
    expect("INCR n", ":1").await;
    let mut keys = ApiKeyServiceClient::new(store.channel.clone());
    keys.revoke(v1::RevokeApiKeyRequest { id }).await.unwrap();
    expect("GET n", "-NOAUTH").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_takes_effect_in_its_order_across_shards() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: 16, ..config(dir.path()) };
    let server = start_configured(config).await.unwrap().server;
    let keys = || (0..200).map(|n| format!("key-{n}"));
    let writes: String = keys().map(|key| format!("SET {key} 1\n")).collect();
    let reads: String = keys().rev().map(|key| format!("EXISTS {key}\n")).collect();
    let watch = async {
        loop {
            // The reads go backwards, so they find no key missing once they have found one.
            let found = exchange(&server, &reads).await;
            assert!(found.is_sorted(), "{found:?}");
            if found[0] == ":1" {
                return;
            }
        }
    };
    let (replies, ()) = tokio::join!(exchange(&server, &writes), watch);
    assert_eq!(replies, ["+OK"; 200]);
    let all = keys().collect::<Vec<_>>().join(" ");
    let replies = exchange(&server, &format!("DEL {all}\nSET key-0 2\nEXISTS {all}\n")).await;
    assert_eq!(replies, [":200", "+OK", ":1"]);
    server.shutdown().await;
}

#[tokio::test]
async fn connections_that_share_a_batch_get_their_own_replies() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: 1, ..config(dir.path()) };
    let server = start_configured(config).await.unwrap().server;
    // Together they exceed a batch, by their number and by their size.
    let clients = (1..=40).map(async |client| {
        let input = format!("INCRBY n{client} {client}\n").repeat(client * 3) + &set("big", 30_000);
        let sums = (1..=client * 3).map(|count| format!(":{}", count * client));
        let expected: Vec<_> = sums.chain(["+OK".to_owned()]).collect();
        assert_eq!(exchange(&server, &input).await, expected);
    });
    futures::future::join_all(clients).await;
    server.shutdown().await;
}
