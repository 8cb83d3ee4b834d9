//! Connections that each watch their contacts exchange messages, while the node that leads the most
//! shards is killed. Prints the nodes' CPU time for a login that nobody watches, with and without watches.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_CONNECTIONS` | 200 | connections, each with a watch of 50 contacts |
//! | `SWITCHBOARD_TEST_USERS` | twice as many | the users among whom the contacts are |
//! | `SWITCHBOARD_TEST_LOGINS` | 200 | logins for each figure |
//! | `SWITCHBOARD_TEST_OLD_BINARY` | this release | an earlier release, for one or two nodes of the second test |

use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant, SystemTime},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use switchboard_api::v1::{LocateRequest, Read, session_service_client::SessionServiceClient};
use switchboard_harness::{ErrorOutput, TIMEOUT, TestBinary, TestProcess};
use switchboard_sdk::{
    Client, ClientOptions, Directory, DirectoryError,
    directory::{Connection, Gateway, PresenceWatch},
};
use tokio::time::{sleep, timeout};

use crate::support::{binary, env_or, server_binary, start_cluster_with_settings};

const CONTACTS: usize = 50;
const CALLS_IN_FLIGHT: usize = 512;
const SHARDS: u32 = 4;
/// No gateway loses its lease, however busy the machine is.
const SETTINGS: &str = "lease_ms = 600000";

fn user(number: usize) -> String {
    format!("user-{number}")
}

fn connect_client(stores: &[TestProcess]) -> Client {
    let addresses = Vec::from_iter(stores.iter().map(|store| store.arg("--listen")));
    Client::connect(&addresses, ClientOptions::default().with_deadline(TIMEOUT)).unwrap()
}

/// Keeps the order of `inputs`.
async fn call_all<I, T, F: Future<Output = Result<T, DirectoryError>>>(
    inputs: impl IntoIterator<Item = I>,
    call: impl FnMut(I) -> F,
) -> Vec<T> {
    stream::iter(inputs).map(call).buffered(CALLS_IN_FLIGHT).try_collect().await.unwrap()
}

async fn log_in(gateway: &Gateway, users: Range<usize>) -> Vec<Connection> {
    call_all(users, |number| gateway.connect((user(number), 1), SystemTime::now())).await
}

/// A watch, and the gateway of each of its users according to the latest reports.
struct ContactList {
    watch: PresenceWatch,
    gateways: BTreeMap<usize, Option<String>>,
}

impl ContactList {
    async fn start(
        directory: &Directory,
        contacts: impl Iterator<Item = usize>,
    ) -> Result<Self, DirectoryError> {
        let unknown = |contact| (contact, Some("unknown".to_owned()));
        let gateways = BTreeMap::from_iter(contacts.map(unknown));
        let watch = directory.watch(gateways.keys().copied().map(user)).await?;
        Ok(Self { watch, gateways })
    }

    async fn wait_until_right(&mut self, gateway_of: impl Fn(usize) -> Option<&'static str>) {
        while self.gateways.iter().any(|(contact, seen)| seen.as_deref() != gateway_of(*contact)) {
            let report = timeout(TIMEOUT, self.watch.next()).await;
            let presence = report.unwrap_or_else(|_| panic!("wrong: {:?}", self.gateways)).unwrap();
            let number = str::from_utf8(&presence.user["user-".len()..]).unwrap().parse().unwrap();
            let gateway = presence.sessions.first().map(|session| session.gateway.to_string());
            self.gateways.insert(number, gateway).expect("only contacts are reported");
        }
    }
}

fn read_metric(store: &TestProcess, name: &str) -> f64 {
    let metrics = store.metrics();
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or(f64::NAN)
}

/// Each node's CPU time for a login, in microseconds. The sessions stay, so no release is measured.
async fn measure_logins(
    stores: &[TestProcess],
    gateway: &Gateway,
    users: Range<usize>,
    kept: &mut Vec<Connection>,
) -> Vec<f64> {
    let read_cpu = || stores.iter().map(|store| read_metric(store, "process_cpu_seconds_total"));
    let before = Vec::from_iter(read_cpu());
    let count = users.len() as f64;
    kept.extend(log_in(gateway, users).await);
    read_cpu().zip(before).map(|(now, then)| (now - then) * 1e6 / count).collect()
}

fn print_login_costs(alone: &[f64], beside: &[f64]) {
    let print = |name: &str, alone: f64, beside: f64| {
        let times = beside / alone;
        eprintln!("{name}: {alone:.1} us a login, {beside:.1} us beside watches: {times:.2} times");
    };
    for (index, (alone, beside)) in alone.iter().zip(beside).enumerate() {
        print(&format!("node {}", index + 1), *alone, *beside);
    }
    print("all nodes", alone.iter().sum(), beside.iter().sum());
}

fn print_memory(stores: &[TestProcess], when: &str) {
    let read_mib = |store| read_metric(store, "process_resident_memory_bytes") / f64::from(1 << 20);
    eprintln!("memory {when}: {:.0?} MiB", Vec::from_iter(stores.iter().map(read_mib)));
}

/// Each connection sends one message to the next, which reads and acknowledges it.
async fn exchange_messages(connections: &[Connection], id: u128) {
    let receivers = connections.iter().cycle().skip(1);
    call_all(connections.iter().zip(receivers), async |(sender, receiver)| {
        sender.send(id, receiver.device().clone(), "hello").await?;
        let message = timeout(TIMEOUT, receiver.next()).await.unwrap()?.expect("still connected");
        assert_eq!(message.id(), id);
        receiver.ack(&message).await
    })
    .await;
}

async fn find_main_leader(client: &Client) -> usize {
    let placement = client.shard_map().await.unwrap().placement;
    let count_led = |id: &u64| placement.iter().filter(|it| it.leader_node_id == *id).count();
    (1..=3).max_by_key(count_led).unwrap() as usize - 1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_watches_end_up_right_although_the_leader_is_killed() {
    let count: usize = env_or("SWITCHBOARD_TEST_CONNECTIONS", 200);
    let population = env_or("SWITCHBOARD_TEST_USERS", 2 * count).max(2 * count);
    let logins: usize = env_or("SWITCHBOARD_TEST_LOGINS", 200);
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster_with_settings(SETTINGS, dir.path(), SHARDS);
    let client = connect_client(&stores);
    let directory = client.directory();
    let east = directory.gateway("east").await.unwrap();
    let west = connect_client(&stores).directory().gateway("west").await.unwrap();
    let mut connections = log_in(&east, 0..count).await;

    let strangers = |round| population + round * logins..population + (round + 1) * logins;
    let mut unwatched = log_in(&west, strangers(0)).await;
    let alone = measure_logins(&stores, &west, strangers(1), &mut unwatched).await;
    print_memory(&stores, "without watches");
    let started = Instant::now();
    let contacts =
        |owner| (0..CONTACTS).map(move |it| (owner * CONTACTS + it) * 7_919 % population);
    let mut lists = call_all(0..count, |it| ContactList::start(&directory, contacts(it))).await;
    eprintln!("{count} watches of {CONTACTS} users have started in {:.1?}", started.elapsed());
    for list in &mut lists {
        list.wait_until_right(|number| (number < count).then_some("east")).await;
    }
    print_memory(&stores, "with watches");
    let beside = measure_logins(&stores, &west, strangers(2), &mut unwatched).await;
    print_login_costs(&alone, &beside);

    // Meanwhile a quarter of the users leave, a quarter change their gateway, and as many arrive.
    let quarter = count / 4;
    let leaving = connections.split_off(count - quarter);
    let talking = &connections[quarter..];
    let leader = find_main_leader(&client).await;
    let kill = async {
        sleep(Duration::from_millis(20)).await;
        stores[leader].kill().unwrap();
        Instant::now()
    };
    let (killed_at, (), _moved, _arrived, _) = tokio::join!(
        kill,
        exchange_messages(talking, 1),
        log_in(&west, 0..quarter),
        log_in(&west, count..count + quarter),
        call_all(leaving, Connection::close),
    );
    exchange_messages(talking, 2).await;
    let gateway_of = |number| match number {
        _ if number < quarter || (count..count + quarter).contains(&number) => Some("west"),
        _ if number < count - quarter => Some("east"),
        _ => None,
    };
    for list in &mut lists {
        list.wait_until_right(gateway_of).await;
    }
    let elapsed = killed_at.elapsed();
    eprintln!("all messages have arrived and all watches are right {elapsed:.1?} after the kill");
}

/// Whatever node a client asks, its users are in all shards, so most look-ups are forwarded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_and_names_are_right_while_a_cluster_is_upgraded_node_by_node() {
    let old_path = std::env::var_os("SWITCHBOARD_TEST_OLD_BINARY");
    let old = old_path.map_or_else(|| server_binary("store"), TestBinary::new);
    let old = old.retain_variables(|name| !name.starts_with("SWITCHBOARD_TEST"));
    let old = old.with_errors(ErrorOutput::Temporary);
    let dir = tempfile::tempdir().unwrap();
    let config = crate::support::write_store_config(SETTINGS, dir.path());
    let data = |node_id: u64| dir.path().join(node_id.to_string());
    let start = |node_id| old.start_store(node_id, &data(node_id), &["--config", &config]).unwrap();
    let mut stores = [1, 2, 3].map(start);
    old.init_cluster(&mut stores, SHARDS, &[]).unwrap();
    // Each client chooses the node of its stream at random.
    let directories = Vec::from_iter((0..6).map(|_| connect_client(&stores).directory()));
    let mut lists = call_all(&directories, |it| ContactList::start(it, 0..CONTACTS)).await;

    for (upgraded, name) in ["all-old", "one-new", "two-new", "all-new"].into_iter().enumerate() {
        if let Some(index) = upgraded.checked_sub(1) {
            upgrade(&mut stores[index]);
        }
        let gateway = directories[0].gateway(name).await.unwrap();
        let _connections = log_in(&gateway, 0..CONTACTS).await;
        for list in &mut lists {
            list.wait_until_right(|_| Some(name)).await;
        }
        for sessions in call_all(0..CONTACTS, |it| directories[1].locate(user(it))).await {
            assert_eq!(&*sessions[0].gateway, name);
        }
        for (index, store) in stores.iter().enumerate() {
            wait_for_whole_answer(store, (index < upgraded).then_some(name)).await;
        }
        gateway.close().await.unwrap();
        for list in &mut lists {
            list.wait_until_right(|_| None).await;
        }
    }
}

fn upgrade(store: &mut TestProcess) {
    store.terminate().unwrap();
    let flags = ["--node-id", "--data", "--config", "--listen", "--http"];
    let flags = flags.into_iter().flat_map(|flag| [flag.to_owned(), store.arg(flag)]);
    let arguments = Vec::from_iter(std::iter::once("store".to_owned()).chain(flags));
    *store = binary().start_ready(arguments).unwrap();
}

/// Asks one node for all contacts, until its answer has their sessions, and `gateway` if that is set.
async fn wait_for_whole_answer(store: &TestProcess, gateway: Option<&str>) {
    let address = format!("http://{}", store.arg("--listen"));
    let users = (0..CONTACTS).map(|number| user(number).into()).collect();
    let request = LocateRequest { users, read: Read::Lease.into(), packed: false };
    let is_whole = async || {
        let mut sessions = SessionServiceClient::connect(address.clone()).await.ok()?;
        let located = sessions.locate(request.clone()).await.ok()?.into_inner();
        let names = Vec::from_iter(located.gateways.iter().map(|it| it.name.as_str()));
        let has_sessions = located.results.iter().all(|result| result.sessions.len() == 1);
        Some(has_sessions && gateway.is_none_or(|gateway| names == [gateway]))
    };
    let wait = async {
        while is_whole().await != Some(true) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("a whole answer");
}
