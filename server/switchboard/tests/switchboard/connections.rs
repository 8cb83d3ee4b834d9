//! Clients leak connections to processes that may open few files.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use switchboard_api::v1::{GetValuesRequest, ValueRef, value_service_client::ValueServiceClient};
use switchboard_harness::{TestBinary, TestProcess, ask_redis, dev_args, http_get, wait_until};

use crate::support::{
    binary, run, run_successfully, single_store_args, start_ready, store_flag, text,
};

fn limit_files(files: usize) -> TestBinary {
    binary().with_wrapper(["sh", "-c", &format!("ulimit -n {files} && exec \"$@\""), "sh"])
}

/// Its Redis port takes 128 clients, and its gRPC and HTTP ports 32 each.
fn start_small_node(data: &Path) -> TestProcess {
    start_ready(limit_files(256).command(single_store_args(data)))
}

/// Sends a GET request on a new connection. Returns the connection and the status.
fn request(address: SocketAddr, path: &str, headers: &str) -> (TcpStream, u16) {
    let mut socket = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    let mut line = String::new();
    BufReader::new(&socket).read_line(&mut line).unwrap();
    (socket, line.split(' ').nth(1).expect("a status").parse().unwrap())
}

/// Returns the header with a new API key for values.
fn create_login(node: &TestProcess) -> String {
    let created = run_successfully(["key", "create", "shop", "--scope=values", &store_flag(node)]);
    let key = created.split_whitespace().find(|word| word.starts_with("sb_")).unwrap();
    format!("Authorization: Bearer {key}\r\n")
}

fn assert_probes_are_answered(address: SocketAddr) {
    for path in ["/healthz", "/readyz", "/metrics"] {
        wait_until(path, || http_get(address, path).0.contains(" 200 "));
    }
}

fn explain_status(node: &TestProcess) -> String {
    text(&run(["cluster", "status", &store_flag(node)]).stdout)
}

#[test]
fn a_full_redis_port_refuses_only_further_clients_and_fails_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_small_node(dir.path());
    let connect = |_| TcpStream::connect(node.address("store-resp").unwrap()).unwrap();
    // Many more than 128, and all of them silent.
    let mut clients = Vec::from_iter((0..200).map(connect));
    assert_eq!(ask_redis(&node, &["PING"]), "-ERR max number of clients reached\r\n");
    clients[0].write_all(b"PING\r\n").unwrap();
    let mut reply = [0; 5];
    clients[0].read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"+PONG");
    let output = run(["cluster", "status", &store_flag(&node)]);
    assert!(text(&output.stderr).contains("its 128 connections"), "{}", text(&output.stderr));
}

#[test]
fn probes_and_the_console_are_answered_beside_leaked_http_connections() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_small_node(dir.path());
    let login = create_login(&node);
    let http = node.address("store-http").unwrap();
    let leaked = Vec::from_iter((0..300).map(|_| request(http, "/v1/values/session", &login)));
    assert!(leaked.iter().all(|(_, status)| [404, 503].contains(status)));
    assert_probes_are_answered(http);
    assert_eq!(request(http, "/local/v1/cluster", "switchboard-console: 1\r\n").1, 200);
    assert!(ask_redis(&node, &["SET", "session", "alice"]).starts_with("+OK"));
    assert!(explain_status(&node).contains("the HTTP port has reached its 32 connections"));
    wait_until("an idle connection gives way", || {
        request(http, "/v1/values/session", &login).1 == 200
    });
}

#[test]
fn waiting_takes_leave_half_of_the_http_port_to_other_requests() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_small_node(dir.path());
    run_successfully(["value", "keep-expired", "carts", &store_flag(&node)]);
    let login = create_login(&node);
    let http = node.address("store-http").unwrap();
    let body = r#"{"namespace": "carts", "wait_ms": 60000}"#;
    let head = format!("Host: localhost\r\n{login}Content-Length: {}\r\n", body.len());
    let begin_take = |_| {
        let mut socket = TcpStream::connect(http).unwrap();
        write!(socket, "POST /v1/expired/take HTTP/1.1\r\n{head}\r\n{body}").unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    };
    let takes = Vec::from_iter((0..20).map(begin_take));
    let is_refused = |socket: &&TcpStream| {
        let mut start = [0; 12];
        socket.peek(&mut start).is_ok() && &start == b"HTTP/1.1 429"
    };
    wait_until("all but 16 takes are refused", || takes.iter().filter(is_refused).count() == 4);
    assert_eq!(request(http, "/v1/values/session", &login).1, 404);
}

/// On several threads, hyper can drop a call whose answer has already come, if GOAWAY follows it.
#[tokio::test]
async fn leaked_grpc_channels_are_refused_and_cut_off_no_other_client() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_small_node(dir.path());
    let address = format!("http://{}", node.address("store-grpc").unwrap());
    let get = GetValuesRequest { keys: vec![ValueRef::new("session")], ..Default::default() };
    let mut leaked = Vec::new();
    let mut served = 0;
    for _ in 0..300 {
        let mut client = ValueServiceClient::connect(address.clone()).await.unwrap();
        match client.get(get.clone()).await {
            Ok(_) => served += 1,
            Err(status) => assert!(status.message().contains("too many connections"), "{status}"),
        }
        leaked.push(client);
    }
    assert_eq!(served, 32);
    leaked[0].get(get).await.unwrap();
    assert!(ask_redis(&node, &["SET", "session", "alice"]).starts_with("+OK"));
    assert_probes_are_answered(node.address("store-http").unwrap());
    assert!(explain_status(&node).contains("the gRPC port has reached its 32 connections"));
}

#[test]
fn websockets_of_the_web_chat_count_as_devices_and_a_full_gateway_says_so() {
    const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Sec-WebSocket-Protocol: switchboard.v1\r\n";
    switchboard_process::open_files::raise_limit();
    let dir = tempfile::tempdir().unwrap();
    // Clients get 768 of these files, and the HTTP port 128.
    let limited = limit_files(1024).with_variables([("SWITCHBOARD_HELLO_TIMEOUT_MS", "600000")]);
    let dev = start_ready(limited.command(dev_args(dir.path())));
    let http = dev.address("store-http").unwrap();
    let open_websocket = |_| {
        let (socket, status) = request(http, "/chat/gateway", UPGRADE);
        assert_eq!(status, 101);
        socket
    };
    let mut devices = Vec::from_iter((0..600).map(open_websocket));
    let gateway = format!("--gateway=ws://{http}/chat/gateway");
    run_successfully(["device", "--as=alice", &gateway, "send", "bob", "hello"]);
    assert!(!explain_status(&dev).contains("port"), "{}", explain_status(&dev));

    devices.extend((0..200).map(open_websocket));
    // Other connections may have ended meanwhile, and have left room.
    wait_until("a device is refused", || {
        let mut device = TcpStream::connect(dev.address("gateway-tcp").unwrap()).unwrap();
        device.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let mut frames = Vec::new();
        drop(device.read_to_end(&mut frames));
        devices.push(device);
        text(&frames).contains("this gateway has too many connections")
    });
    assert_probes_are_answered(http);
    wait_until("the alarm", || explain_status(&dev).contains("the WebSocket port is full"));
}
