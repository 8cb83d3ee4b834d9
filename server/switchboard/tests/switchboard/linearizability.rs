//! Checks that a cluster is linearizable under faults.
//!
//! Concurrent clients send requests about three users to any of three stores, and record each
//! request with its answer. Meanwhile stores are killed, paused, restarted or isolated. The check
//! then looks for a serial order of the recorded requests. In that order, a single server must give
//! the same answers as the cluster did.
//!
//! These variables change a run:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_ROUNDS` | 1 | number of rounds, each with new users and a new history |
//! | `SWITCHBOARD_TEST_ROUND_MS` | 5,000 | length of a round |
//! | `SWITCHBOARD_TEST_CLIENTS` | 6 | number of clients |
//! | `SWITCHBOARD_TEST_NETNS` | unset | run stores in network namespaces, so that they can be isolated; needs root |
//! | `PLANTED_BUG` | unset | passed to the stores; the test then expects a violation |

mod faults;
mod network;
mod round;

use std::path::Path;
use std::time::Duration;

use switchboard_api::v1::register_request::Kind;
use switchboard_harness::{TIMEOUT, TestProcess, store_addresses};
use switchboard_histories::grpc_client::{ClaimingGateway, HistoryRound, ReadMode, USERS};
use switchboard_histories::{History, Linearizability, check_linearizability};
use switchboard_sdk::{Client, ClientOptions, Lease, Load, Registration};

use crate::support::{NODES, binary, env_or, start_cluster_with_settings, write_store_config};
use faults::FaultInjector;
use network::{Namespace, TestNetwork};
use round::TestRound;

const SHARDS: u32 = 4;
/// The longest pause of a client before an operation.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The gateway's lease must outlast all faults. When a lease ends, look-ups hide that gateway's
/// sessions, and the model does not cover this.
const SETTINGS: &str = "lease_ms = 600000\n";

/// Registers the gateway that sessions are claimed for.
async fn register_gateway(addresses: &[String]) -> (Registration, ClaimingGateway) {
    let client =
        Client::connect(addresses, ClientOptions::default()).expect("the addresses are valid");
    client.ready(TIMEOUT).await.expect("the cluster is ready");
    let registration =
        Registration::start(client, "gateway-1", "127.0.0.1:9", Kind::Gateway, Load::default)
            .expect("the name is valid");
    let mut lease = registration.lease();
    let held = tokio::time::timeout(TIMEOUT, lease.wait_for(Lease::is_held)).await;
    let held = *held.expect("the registration is in time").expect("it is renewed");
    (registration, ClaimingGateway { id: held.gateway_id, incarnation: held.incarnation })
}

/// Starts the stores. If `SWITCHBOARD_TEST_NETNS` is set, each has a network namespace.
fn start_cluster(dir: &Path) -> (Vec<TestProcess>, Vec<Namespace>) {
    if std::env::var_os("SWITCHBOARD_TEST_NETNS").is_none() {
        return (start_cluster_with_settings(SETTINGS, dir, SHARDS), Vec::new());
    }
    let network = TestNetwork::create(NODES);
    let config = write_store_config(SETTINGS, dir);
    let namespaces: Vec<_> =
        (1..=NODES).map(|node| Namespace::new(network.clone(), node)).collect();
    let mut stores: Vec<_> = namespaces.iter().map(|it| it.start_store(&config, dir)).collect();
    binary().init_cluster(&mut stores, SHARDS, &[]).unwrap();
    (stores, namespaces)
}

/// A cluster with a registered gateway.
struct TestSystem {
    seed: u64,
    stores: Vec<TestProcess>,
    namespaces: Vec<Namespace>,
    addresses: Vec<String>,
    registration: Registration,
    gateway: ClaimingGateway,
}

impl TestSystem {
    async fn start() -> (tempfile::TempDir, Self) {
        let seed = env_or("SWITCHBOARD_TEST_SEED", u64::from(std::process::id()));
        eprintln!("seed {seed} (SWITCHBOARD_TEST_SEED)");
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().to_owned();
        let start = move || start_cluster(&data);
        let (stores, namespaces) =
            tokio::task::spawn_blocking(start).await.expect("the cluster starts");
        let addresses: Vec<String> =
            store_addresses(&stores).split(',').map(str::to_owned).collect();
        let (registration, gateway) = register_gateway(&addresses).await;
        (dir, Self { seed, stores, namespaces, addresses, registration, gateway })
    }

    async fn run_round(
        &mut self,
        number: u64,
        reads: ReadMode,
        faults: Option<FaultInjector>,
    ) -> History {
        let round = TestRound {
            clients: env_or("SWITCHBOARD_TEST_CLIENTS", 6),
            length: Duration::from_millis(env_or("SWITCHBOARD_TEST_ROUND_MS", 5_000)),
            round: HistoryRound {
                number,
                seed: self.seed.wrapping_add(number),
                addresses: self.addresses.clone(),
                gateway: self.gateway,
                reads,
                pause_max: PAUSE_MAX,
            },
        };
        let history = round.run(&mut self.stores, faults).await;
        let lease = *self.registration.lease().borrow();
        assert_eq!(
            lease.incarnation, self.gateway.incarnation,
            "the lease of the gateway has ended"
        );
        history
    }
}

/// Checks the histories of all users. Returns the number of inconclusive checks, or the first
/// violation.
fn check_users(history: &History) -> Result<usize, String> {
    let mut undecided = 0;
    for user in 0..USERS {
        match check_linearizability(history, user) {
            Linearizability::Linearizable => {}
            Linearizability::Undecided => undecided += 1,
            Linearizability::Violated(violation) => return Err(format!("user {user} {violation}")),
        }
    }
    Ok(undecided)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_are_linearizable_while_nodes_fail() {
    let rounds: u64 = env_or("SWITCHBOARD_TEST_ROUNDS", 1);
    let is_bug_planted = std::env::var_os("PLANTED_BUG").is_some();
    let (_dir, mut system) = TestSystem::start().await;
    let mut operations = 0;
    let mut unknown = 0;
    let mut undecided = 0;
    for number in 1..=rounds {
        let faults =
            FaultInjector::new(system.seed.wrapping_add(number), system.namespaces.clone());
        let history = system.run_round(number, ReadMode::Linearizable, Some(faults)).await;
        let round_undecided = match check_users(&history) {
            Ok(undecided) => undecided,
            Err(violation) if is_bug_planted => {
                eprintln!("round {number}: the planted bug was found: {violation}");
                return;
            }
            Err(violation) => {
                let saved = round::save_history(&history, number);
                panic!("seed {}, round {number}: {violation}{saved}", system.seed)
            }
        };
        operations += history.operations.len();
        unknown += history.count_unknown_outcomes();
        undecided += round_undecided;
        eprintln!(
            "round {number}: {operations} operations, {unknown} unknown, {undecided} undecided"
        );
    }
    assert!(!is_bug_planted, "the planted bug was not found in {operations} operations");
    eprintln!("{rounds} rounds: {operations} operations, {unknown} unknown, {undecided} undecided");
    assert!(undecided as u64 <= rounds / 10, "{undecided} histories were too complex to check");
}

/// Proves that the checker finds stale reads: clients read from any replica, and record each read
/// as a linearizable one. The test repeats rounds until a follower has answered with an old state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_reads_are_found() {
    const OPERATIONS_MAX: usize = 30_000;
    let (_dir, mut system) = TestSystem::start().await;
    let mut operations = 0;
    for number in 1.. {
        let history = system.run_round(number, ReadMode::Local, None).await;
        operations += history.operations.len();
        if let Err(violation) = check_users(&history) {
            eprintln!("round {number}, {operations} operations: {violation}");
            return;
        }
        assert!(operations < OPERATIONS_MAX, "no stale read in {operations} operations");
    }
}
