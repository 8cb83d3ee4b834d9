//! Health checks, reflection, HTTP and a graceful shutdown.

use switchboard_api::v1;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tonic_reflection::pb::{self, v1::server_reflection_client::ServerReflectionClient};

use crate::harness::{
    TestStore, address, assert_error, assert_status, device, member_config, message, start,
    start_configured,
};

const SERVICES: [&str; 7] = [
    "grpc.health.v1.Health",
    "switchboard.v1.ClusterService",
    "switchboard.v1.GatewayService",
    "switchboard.v1.MailboxService",
    "switchboard.v1.SessionService",
    "switchboard.v1.ApiKeyService",
    "switchboard.v1.ChatService",
];

#[tokio::test(flavor = "multi_thread")]
async fn reflection_describes_the_services_of_this_port_and_the_details_of_errors() {
    use pb::v1::{
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let request = pb::v1::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(store.channel.clone());
    let stream = futures::stream::iter([request]);
    let mut answers = client.server_reflection_info(stream).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = answer else { panic!("{answer:?}") };
    let names: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
    for service in &SERVICES[..6] {
        assert!(names.iter().any(|name| name == service), "{service} of {names:?}");
    }
    assert!(!names.iter().any(|name| name == SERVICES[6]), "{names:?}");

    // Tools give up if a listed service, or a file that another one imports, is unknown.
    let details = ["google.rpc.ErrorInfo", "google.rpc.RetryInfo"].map(str::to_owned);
    let symbols = names.into_iter().chain(details).map(MessageRequest::FileContainingSymbol);
    let import = MessageRequest::FileByFilename("google/protobuf/duration.proto".to_owned());
    for question in symbols.chain([import]) {
        let message_request = Some(question.clone());
        let request = pb::v1::ServerReflectionRequest { host: String::new(), message_request };
        let stream = futures::stream::iter([request]);
        let mut answers = client.server_reflection_info(stream).await.unwrap().into_inner();
        let answer = answers.message().await.ok().flatten().and_then(|it| it.message_response);
        assert!(matches!(answer, Some(MessageResponse::FileDescriptorResponse(_))), "{question:?}");
    }

    use pb::v1alpha::server_reflection_request::MessageRequest as AlphaRequest;
    use pb::v1alpha::server_reflection_response::MessageResponse as AlphaResponse;
    let symbol = "switchboard.v1.MailboxService".to_owned();
    let request = pb::v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(AlphaRequest::FileContainingSymbol(symbol)),
    };
    let mut client =
        pb::v1alpha::server_reflection_client::ServerReflectionClient::new(store.channel.clone());
    let stream = futures::stream::iter([request]);
    let mut answers = client.server_reflection_info(stream).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response;
    assert!(matches!(answer, Some(AlphaResponse::FileDescriptorResponse(_))), "{answer:?}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_service_is_healthy_until_the_store_stops() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    wait_until_ready(&store).await;
    let mut health = HealthClient::new(store.channel.clone());
    for service in ["", SERVICES[1], SERVICES[2], SERVICES[3], SERVICES[4], SERVICES[5]] {
        let request = HealthCheckRequest { service: service.to_owned() };
        let answer = health.check(request).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving, "{service}");
    }
    let request = HealthCheckRequest { service: SERVICES[3].to_owned() };
    let mut watch = health.watch(request).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    // A shutdown does not wait for clients with an open health watch or reflection stream.
    let mut reflection = ServerReflectionClient::new(store.channel.clone());
    let requests = futures::stream::pending();
    let mut exploring = reflection.server_reflection_info(requests).await.unwrap().into_inner();
    assert!(store.server.shutdown().await, "no call was cut off");
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(exploring.message().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_is_not_healthy() {
    let dir = tempfile::tempdir().unwrap();
    let store = start_configured(member_config(dir.path(), 1)).await.unwrap();
    let mut health = HealthClient::new(store.channel.clone());
    let answer = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(answer.status(), ServingStatus::NotServing);
    store.server.shutdown().await;
}

/// A load balancer needs a moment to notice that a member has restarted with an empty disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_asks_clients_to_repeat_their_calls() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start_configured(member_config(dir.path(), 1)).await.unwrap();
    let bob = device("bob", 1);

    let item = v1::claim_request::Item { device: Some(bob.clone()), ..Default::default() };
    let claim = v1::ClaimRequest { items: vec![item], gateway_id: 1, incarnation: 1 };
    let claimed = store.sessions.claim(claim).await.unwrap().into_inner();
    assert_status(claimed.results[0].status, v1::ItemStatus::Unavailable);

    let mut users = v1::user_service_client::UserServiceClient::new(store.channel.clone());
    let mut keys = v1::key_service_client::KeyServiceClient::new(store.channel.clone());
    let mut api_keys = v1::api_key_service_client::ApiKeyServiceClient::new(store.channel.clone());
    let watch = v1::WatchRequest { users: vec![bob.user.clone()], ..Default::default() };
    let refusals = [
        keys.devices(v1::DevicesRequest { user: bob.user.clone() }).await.unwrap_err(),
        users
            .revoke(v1::RevokeRequest { devices: vec![bob], ..Default::default() })
            .await
            .unwrap_err(),
        store.sessions.watch(watch).await.unwrap_err(),
        store.gateways.watch(v1::WatchGatewaysRequest::default()).await.unwrap_err(),
        store.gateways.list(v1::ListRequest::default()).await.unwrap_err(),
        api_keys.list(v1::ListApiKeysRequest::default()).await.unwrap_err(),
        store.cluster.list_moves(v1::ListMovesRequest {}).await.unwrap_err(),
    ];
    for refusal in &refusals {
        assert_error(refusal, Code::Unavailable, "NOT_INITIALIZED", true);
    }
    store.server.shutdown().await;
}

/// Waits until the store reports that it is healthy.
async fn wait_until_ready(store: &TestStore) {
    let mut health = HealthClient::new(store.channel.clone());
    let mut watch = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    while watch.message().await.unwrap().unwrap().status() != ServingStatus::Serving {}
}

/// Accepted requests are answered before the stream ends, and the final error suggests a retry.
#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_answers_requests_in_flight_and_ends_streams() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (requests, receiver) = mpsc::channel(8);
    let stream = ReceiverStream::new(receiver);
    let mut answers = store.mailboxes.enqueue_stream(stream).await.unwrap().into_inner();
    let items = vec![message("alice", "bob", 1, b"x")];
    let request = v1::EnqueueStreamRequest { id: 1, request: Some(v1::EnqueueRequest { items }) };
    requests.send(request).await.unwrap();
    let answer = answers.message().await.unwrap().unwrap();
    assert_status(answer.response.unwrap().results[0].status, v1::ItemStatus::Ok);
    store.server.shutdown().await;
    assert_error(&answers.message().await.unwrap_err(), Code::Unavailable, "STOPPING", true);
}

#[tokio::test(flavor = "multi_thread")]
async fn http_serves_health_metrics_and_status() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    wait_until_ready(&store).await;
    store.enqueue(message("alice", "bob", 1, b"x")).await;
    let http = address(&store.server, "store-http");
    let get = async |path: &str| {
        let mut stream = TcpStream::connect(http).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    for path in ["/healthz", "/readyz"] {
        assert!(get(path).await.starts_with("HTTP/1.1 200"), "{path}");
    }
    let metrics = get("/metrics").await;
    for name in ["switchboard_store_commit_seconds", "switchboard_store_rpc_seconds", "process_"] {
        assert!(metrics.contains(name), "{name}: {metrics}");
    }
    let page = get("/").await;
    assert!(page.contains("Node 1") && page.contains("</table>"), "{page}");
    store.server.shutdown().await;
}
