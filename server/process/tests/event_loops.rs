//! Event loops are global, so their test has a process of its own.

use std::{sync::mpsc, time::Duration};

use switchboard_api::v1::{DrainRequest, drain_service_client::DrainServiceClient};
use switchboard_process::{
    Readiness, Shutdown,
    event_loops::EventLoops,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer},
};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::transport::Channel;

const TIMEOUT: Duration = Duration::from_secs(30);

const OPTIONS: GrpcOptions = GrpcOptions {
    descriptors: switchboard_api::FILE_DESCRIPTOR_SET,
    health_names: &[],
    ping_interval: TIMEOUT,
    window_bytes: None,
    streams_max: None,
};

#[test]
fn connections_take_turns_on_the_loops_and_their_calls_stay_there() {
    let loops = EventLoops::start(2).unwrap();
    assert!(EventLoops::start(1).is_err());
    let (sender, threads) = mpsc::channel();
    let routes = axum::Router::new().fallback(move || async move {
        sender.send(std::thread::current().name().unwrap().to_owned()).unwrap();
    });
    Runtime::new().unwrap().block_on(async {
        let server =
            GrpcServer::new(routes.into(), OPTIONS, &Readiness::new(), AcceptedCallers::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint =
            Channel::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let shutdown = Shutdown::new();
        let failed = server.unwrap().spawn(listener, &shutdown);
        for expected in ["loop-0", "loop-1", "loop-0"] {
            let mut client = DrainServiceClient::new(endpoint.connect().await.unwrap());
            for _ in 0..2 {
                drop(client.drain(DrainRequest::default()).await);
                assert_eq!(threads.try_recv().unwrap(), expected);
            }
        }
        shutdown.trigger();
        assert!(shutdown.drain(TIMEOUT).await && !failed.is_cancelled());
    });
    loops.shutdown(TIMEOUT);
}
