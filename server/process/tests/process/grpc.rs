//! Tests servers over real connections, with and without certificates, and with clients that
//! misbehave.

use std::{fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, pem::PemObject as _},
    version::TLS13,
};
use switchboard_api::{
    rpc::{AnyMessage, WireCodec},
    v1::{
        DrainRequest, ShardMapRequest, cluster_service_client::ClusterServiceClient,
        drain_service_client::DrainServiceClient,
    },
};
use switchboard_process::{
    Readiness, Shutdown,
    connections::PortRule,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer, with_reflection},
    http,
    limits::GRPC_REQUEST_BYTES_DEFAULT,
    metrics,
    tls::{CertificateAuthority, CertificateRequest, CertificateRole},
};
use switchboard_transport::{Credentials, Endpoint, KeepAlive, endpoint};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tonic::{Code, Request, Status, client::Grpc, transport::Channel};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::bad_requests::{header_flood, oversized_handshake, rapid_resets, tls12_handshake};
use crate::listen;

/// Longest wait for any condition.
const TIMEOUT: Duration = Duration::from_secs(30);

const OPTIONS: GrpcOptions<'_> = GrpcOptions {
    health_names: &[],
    ping_interval: TIMEOUT,
    window_bytes: None,
    streams_max: None,
};

/// A directory with an authority and the certificates that it has issued.
struct TestAuthority(TempDir);

impl TestAuthority {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
        Self(dir)
    }

    fn issue(&self, name: &str, role: CertificateRole, host: &str) -> Credentials {
        let hosts = vec![host.to_owned()];
        let name_owned = name.to_owned();
        let roles = vec![role];
        let request = CertificateRequest { name: name_owned, roles, hosts, days: 1 };
        let issued = CertificateAuthority::open(self.0.path()).unwrap().issue(&request).unwrap();
        issued.save(self.0.path(), name).unwrap();
        load(self.0.path(), name)
    }

    /// Writes `admin.pem` and `admin.key`.
    fn issue_operator_for(&self, life: time::Duration) {
        let read = |name| fs::read_to_string(self.0.path().join(name)).unwrap();
        let authority = rcgen::KeyPair::from_pem(&read("ca.key")).unwrap();
        let authority = rcgen::Issuer::from_ca_cert_pem(&read("ca.pem"), authority).unwrap();
        let mut params = rcgen::CertificateParams::default();
        let role = CertificateRole::Operator.uri().try_into().unwrap();
        params.subject_alt_names.push(rcgen::SanType::URI(role));
        params.not_after = time::OffsetDateTime::now_utc() + life;
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&pair, &authority).unwrap();
        fs::write(self.0.path().join("admin.pem"), certificate.pem()).unwrap();
        fs::write(self.0.path().join("admin.key"), pair.serialize_pem()).unwrap();
    }

    fn issue_for_loopback(&self, name: &str, role: CertificateRole) -> Credentials {
        self.issue(name, role, "127.0.0.1")
    }
}

fn load(dir: &Path, name: &str) -> Credentials {
    let file = |name: String| dir.join(name);
    let certificate = file(format!("{name}.pem"));
    let key = file(format!("{name}.key"));
    Credentials::load(&file("ca.pem".to_owned()), &certificate, &key).unwrap()
}

switchboard_process::rpcs! {
    |nothing: (), caller, request|
    DrainService::Drain for [Operator] => Err(Status::unimplemented("nothing to drain")),
    ClusterService::ShardMap for [Application, Operator, Node] => Err(Status::unimplemented("no map")),
}

/// Starts a server that has health checks, reflection and `Drain`. It ends with the test.
async fn start(credentials: Credentials) -> SocketAddr {
    start_with_rule(credentials, PortRule::GRPC).await
}

async fn start_with_rule(credentials: Credentials, rule: PortRule) -> SocketAddr {
    let accepted = AcceptedCallers { credentials, insecure: false };
    let server = with_reflection(GrpcServer::new(
        rpcs(&Arc::default()),
        OPTIONS,
        &Readiness::new(),
        accepted,
    ))
    .unwrap();
    let listener = listen(rule);
    let address = listener.local_addr().unwrap();
    server.spawn(listener, &Shutdown::new());
    address
}

fn endpoint_at(address: SocketAddr, credentials: &Credentials) -> Endpoint {
    let keep_alive = KeepAlive { interval: TIMEOUT, timeout: TIMEOUT };
    endpoint(&address.to_string(), TIMEOUT, keep_alive, credentials).unwrap()
}

async fn check_health(channel: Channel) -> Result<(), Status> {
    let request = HealthCheckRequest { service: String::new() };
    HealthClient::new(channel).check(request).await.map(drop)
}

/// Makes a new connection and one call.
async fn call(address: SocketAddr, credentials: &Credentials) -> Result<(), Status> {
    check_health(endpoint_at(address, credentials).connect_lazy()).await
}

/// Sends bytes and returns what the server sends until it closes the connection.
async fn send_raw(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let (mut reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
    let mut response = Vec::new();
    // Writing and reading fail if the server closes the connection before it has read all bytes.
    let exchange =
        async { tokio::join!(writer.write_all(bytes), reader.read_to_end(&mut response)) };
    let _ = timeout(TIMEOUT, exchange).await.expect("the server closes the connection");
    response
}

/// Waits until a connection was refused for this reason.
async fn wait_for_refusal(reason: &str) {
    let name = "switchboard_grpc_connections_refused_total";
    let counted = format!("{name}{{reason=\"{reason}\"}}");
    let waiting = async {
        while !metrics::render().contains(&counted) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("no refusal for {reason}"));
}

#[tokio::test]
async fn only_processes_with_a_certificate_of_the_authority_are_served() {
    metrics::recorder();
    let authority = TestAuthority::new();
    let other = TestAuthority::new();
    let address = start(authority.issue_for_loopback("store-1", CertificateRole::Node)).await;
    let chat = authority.issue_for_loopback("chat-1", CertificateRole::Chat);
    call(address, &chat).await.unwrap();
    let stranger = other.issue_for_loopback("chat-1", CertificateRole::Chat);
    assert!(call(address, &stranger).await.is_err());
    // The stranger does not trust the server.
    wait_for_refusal("refused_by_client").await;
    assert!(call(address, &Credentials::default()).await.is_err());
    wait_for_refusal("protocol").await;

    // A client that trusts the server, but has no certificate.
    let ca = CertificateDer::from_pem_file(authority.0.path().join("ca.pem")).unwrap();
    let mut authorities = RootCertStore::empty();
    authorities.add(ca).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(authorities)
        .with_no_client_auth();
    let host = "127.0.0.1".try_into().unwrap();
    let tcp = TcpStream::connect(address).await.unwrap();
    let mut client = TlsConnector::from(Arc::new(config)).connect(host, tcp).await.unwrap();
    assert!(client.read(&mut [0; 99]).await.is_err());
    wait_for_refusal("certificate").await;

    // A certificate of another authority is detected when it is loaded.
    fs::copy(authority.0.path().join("ca.pem"), other.0.path().join("trusted.pem")).unwrap();
    let files = ["trusted.pem", "chat-1.pem", "chat-1.key"].map(|name| other.0.path().join(name));
    let error = Credentials::load(&files[0], &files[1], &files[2]).unwrap_err().to_string();
    assert!(error.contains("chat-1.pem would be refused"), "{error}");
}

#[tokio::test]
async fn the_certificate_of_a_server_must_have_its_host_name() {
    let authority = TestAuthority::new();
    let address = start(authority.issue("a", CertificateRole::Node, "store.example")).await;
    let chat = authority.issue_for_loopback("chat-1", CertificateRole::Chat);
    let error = endpoint_at(address, &chat).connect().await.unwrap_err();
    assert!(format!("{error:?}").contains("NotValidForName"), "{error:?}");
}

#[tokio::test]
async fn a_role_may_make_only_its_calls() {
    let authority = TestAuthority::new();
    let address = start(authority.issue_for_loopback("gateway-1", CertificateRole::Gateway)).await;
    let drain = async |credentials: Credentials| {
        let channel = endpoint_at(address, &credentials).connect_lazy();
        DrainServiceClient::new(channel).drain(DrainRequest::default()).await.unwrap_err()
    };
    let refused = drain(authority.issue_for_loopback("chat-7", CertificateRole::Chat)).await;
    assert_eq!(refused.code(), Code::PermissionDenied);
    let expected = "switchboard.v1.DrainService/Drain needs the role operator, but the certificate \
                    of `chat-7` has the role chat";
    assert_eq!(refused.message(), expected);
    // The call passes the permission check, and reaches the handler.
    let passed = drain(authority.issue_for_loopback("admin", CertificateRole::Operator)).await;
    assert_eq!(passed.code(), Code::Unimplemented);
}

#[tokio::test]
async fn a_malformed_call_does_not_reach_its_handler() {
    let address = start(Credentials::default()).await;
    let channel = endpoint_at(address, &Credentials::default()).connect_lazy();
    let send = async |method: &str, message: Option<Vec<u8>>| {
        let path = format!("/switchboard.v1.DrainService/{method}").parse().unwrap();
        let messages = futures::stream::iter(message.map(Bytes::from).map(AnyMessage::new));
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        let call = grpc.streaming(Request::new(messages), path, WireCodec::<Bytes>::default());
        let status = call.await.unwrap_err();
        format!("{:?}: {}", status.code(), status.message())
    };
    let too_large = vec![0; GRPC_REQUEST_BYTES_DEFAULT + 1];
    for (method, message, expected) in [
        ("Drain", Some(Vec::new()), "Unimplemented: nothing to drain"),
        ("Other", Some(Vec::new()), "Unimplemented: this server has no such method"),
        ("Drain", None, "Internal: Missing request message."),
        ("Drain", Some(vec![0xff]), "Internal: failed to decode Protobuf message"),
        ("Drain", Some(too_large), "OutOfRange: Error, decoded message length too large"),
    ] {
        let answer = send(method, message).await;
        assert!(answer.starts_with(expected), "{answer}");
    }
}

#[tokio::test]
async fn new_connections_use_replaced_certificates_and_authorities() {
    let old = TestAuthority::new();
    let new = TestAuthority::new();
    let server = old.issue_for_loopback("store-1", CertificateRole::Node);
    let chat = old.issue_for_loopback("chat-1", CertificateRole::Chat);
    let address = start(server).await;
    let open = endpoint_at(address, &chat).connect().await.unwrap();
    check_health(open.clone()).await.unwrap();

    new.issue_for_loopback("store-1", CertificateRole::Node);
    let new_chat = new.issue_for_loopback("chat-1", CertificateRole::Chat);
    assert!(call(address, &new_chat).await.is_err());
    for name in ["ca.pem", "store-1.pem", "store-1.key", "chat-1.pem", "chat-1.key"] {
        fs::copy(new.0.path().join(name), old.0.path().join(name)).unwrap();
    }
    call(address, &new_chat).await.unwrap();
    call(address, &chat).await.unwrap();
    check_health(open).await.unwrap();

    let certificate = old.0.path().join("store-1.pem");
    fs::write(&certificate, "not a certificate").unwrap();
    call(address, &chat).await.expect("the last valid certificate stays in use");
}

#[tokio::test]
async fn a_connection_ends_with_its_certificate_and_comes_back_with_the_renewed_one() {
    let authority = TestAuthority::new();
    let address = start(authority.issue_for_loopback("store-1", CertificateRole::Node)).await;
    // On a busy machine, a certificate may expire before it is used.
    let mut life = time::Duration::SECOND;
    let (channel, mut watch) = loop {
        life *= 2;
        authority.issue_operator_for(life);
        let channel = endpoint_at(address, &load(authority.0.path(), "admin")).connect_lazy();
        let mut health = HealthClient::new(channel.clone());
        if let Ok(watch) = health.watch(HealthCheckRequest::default()).await {
            break (channel, watch.into_inner());
        }
    };
    let stream_ends = async { while let Ok(Some(_)) = watch.message().await {} };
    timeout(TIMEOUT + life.unsigned_abs(), stream_ends).await.expect("the stream is cut");
    assert!(check_health(channel.clone()).await.is_err());
    authority.issue_operator_for(time::Duration::DAY);
    check_health(channel).await.unwrap();
}

#[tokio::test]
async fn a_full_port_refuses_applications_and_takes_probes_operators_and_nodes() {
    let authority = TestAuthority::new();
    let credentials = authority.issue_for_loopback("store-1", CertificateRole::Node);
    let rule = PortRule { connections_max: 0, ..PortRule::GRPC };
    let address = start_with_rule(credentials, rule).await;
    for (role, expected) in [
        (CertificateRole::Application, Code::Unavailable),
        (CertificateRole::Operator, Code::Unimplemented),
        (CertificateRole::Node, Code::Unimplemented),
    ] {
        let credentials = authority.issue_for_loopback(role.as_str(), role);
        call(address, &credentials).await.unwrap();
        let mut client =
            ClusterServiceClient::new(endpoint_at(address, &credentials).connect_lazy());
        let status = client.shard_map(ShardMapRequest::default()).await.unwrap_err();
        assert_eq!(status.code(), expected, "{role}: {status}");
    }
}

#[tokio::test]
async fn clients_with_old_tls_or_oversized_handshakes_are_refused() {
    metrics::recorder();
    let authority = TestAuthority::new();
    let address = start(authority.issue_for_loopback("store-1", CertificateRole::Node)).await;
    let response = send_raw(address, &tls12_handshake()).await;
    let protocol_version_alert = [0x15, 3, 3, 0, 2, 2, 70];
    assert_eq!(response, protocol_version_alert);
    wait_for_refusal("tls_version").await;
    send_raw(address, &oversized_handshake()).await;
}

#[tokio::test]
async fn connections_that_flood_the_server_are_closed() {
    let address = start(Credentials::default()).await;
    send_raw(address, &rapid_resets()).await;
    send_raw(address, &header_flood()).await;
    call(address, &Credentials::default()).await.unwrap();
}

#[tokio::test]
async fn connections_that_flood_the_http_port_are_closed() {
    let listener = listen(PortRule::HTTP);
    let shutdown = Shutdown::new();
    let address = http::serve(listener, &Readiness::new(), axum::Router::new(), &shutdown).unwrap();
    let endless_headers = ["GET /healthz HTTP/1.1\r\n", &"a: b\r\n".repeat(100_000)].concat();
    for flood in [rapid_resets(), header_flood(), endless_headers.into_bytes()] {
        send_raw(address, &flood).await;
    }
    let response = send_raw(address, b"GET /healthz HTTP/1.0\r\n\r\n").await;
    assert!(response.ends_with(b"ok\n"), "{response:?}");
}

/// The benchmark row `C11.disturbed` measures latency while clients stall like this.
#[tokio::test]
async fn others_are_served_while_clients_stall_in_their_handshakes() {
    let authority = TestAuthority::new();
    let credentials = authority.issue_for_loopback("store-1", CertificateRole::Node);
    let address = start(credentials.clone()).await;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(&tls12_handshake()[..10]).await.unwrap();
        stalled.push(client);
    }
    // If the server handled handshakes sequentially, this call would wait 500 s for them to time
    // out.
    timeout(TIMEOUT, call(address, &credentials)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_watcher_of_health_gets_each_status_once() {
    let readiness = Readiness::new();
    let shutdown = Shutdown::new();
    let accepted = AcceptedCallers::default();
    let server =
        with_reflection(GrpcServer::new(Vec::new(), OPTIONS, &readiness, accepted)).unwrap();
    let listener = listen(PortRule::GRPC);
    let endpoint = endpoint_at(listener.local_addr().unwrap(), &Credentials::default());
    let stop = shutdown.token();
    tokio::spawn(server.serve(listener, stop.clone()));
    let mut health = HealthClient::new(endpoint.connect_lazy());
    let mut watch = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    stop.cancel();
    assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
}
