//! Tests how connections are spread over the event loops.

use std::{env, process::Command, sync::mpsc, thread, time::Duration};

use switchboard_api::v1::{DrainRequest, drain_service_client::DrainServiceClient};
use switchboard_process::{
    Readiness, Shutdown,
    connections::PortRule,
    event_loops::EventLoops,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer},
};
use tokio::runtime::Runtime;
use tonic::{Status, transport::Channel};

const TIMEOUT: Duration = Duration::from_secs(30);

const OPTIONS: GrpcOptions<'_> = GrpcOptions {
    health_names: &[],
    ping_interval: TIMEOUT,
    window_bytes: None,
    streams_max: None,
};

switchboard_process::rpcs! {
    |threads: mpsc::Sender<String>, caller, request|
    DrainService::Drain for [Operator] => {
        threads.send(thread::current().name().unwrap().to_owned()).unwrap();
        Err(Status::unimplemented("nothing to drain"))
    },
}

/// Set in the process that runs a single test.
const ALONE: &str = "SWITCHBOARD_TEST_ALONE";

/// Runs the calling test again, in a process without other tests.
fn run_test_alone() {
    let test = thread::current().name().expect("a test's thread has its name").to_owned();
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command.args(["--exact", &test]).env(ALONE, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

#[test]
fn connections_take_turns_on_the_loops_and_their_calls_stay_there() {
    // Event loops are global, so the servers of other tests would use them too.
    if env::var_os(ALONE).is_none() {
        return run_test_alone();
    }
    let loops = EventLoops::start(2).unwrap();
    assert!(EventLoops::start(1).is_err());
    let (sender, threads) = mpsc::channel();
    Runtime::new().unwrap().block_on(async {
        let server = GrpcServer::new(
            rpcs(&sender.into()),
            OPTIONS,
            &Readiness::new(),
            AcceptedCallers::default(),
        );
        let listener = crate::listen(PortRule::GRPC);
        let endpoint =
            Channel::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let shutdown = Shutdown::new();
        let failed = server.spawn(listener, &shutdown);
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
