//! Puts and gets on three nodes in one process: the replicated store beside the cache of Hiqlite.
//!
//!     cargo run --release --manifest-path benches/hiqlite/Cargo.toml -- [SECONDS_PER_ROW]
//!
//! Both answer a write when a majority has synced it. Values have 256 bytes and live for an hour. The
//! callers are spread over all three nodes, as behind a load balancer. Hiqlite's cache reads from the
//! local replica, so its peer is the stale read. The data lies in `TMPDIR`, which should be a real disk.

use std::{
    error::Error,
    net::TcpListener,
    path::Path,
    time::{Duration, Instant},
};

use hiqlite::{CacheVariants, Client, LogSync, Node, NodeConfig};
use switchboard_replicated::{AsyncValues, ClusterOptions, ReplicatedStore};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const KEYS: usize = 10_000;
const VALUE: [u8; 256] = [7; 256];
const TTL: Duration = Duration::from_secs(3600);

#[derive(Debug)]
struct Sessions;

impl CacheVariants for Sessions {
    fn hiqlite_cache_index(&self) -> usize {
        0
    }

    fn hiqlite_cache_variants() -> &'static [(usize, &'static str)] {
        &[(0, "Sessions")]
    }
}

#[derive(Clone)]
enum Handle {
    Switchboard(AsyncValues),
    Hiqlite(Client),
}

#[derive(Clone, Copy)]
enum Call {
    Put,
    Get,
}

impl Handle {
    async fn call(&self, call: Call, number: usize) -> Result<()> {
        let key = format!("session-{:08}", number % KEYS);
        let is_done = match (self, call) {
            (Self::Switchboard(store), Call::Put) => store.put(key, VALUE, TTL).await? > 0,
            (Self::Switchboard(store), Call::Get) => store.get(key).await?.is_some(),
            (Self::Hiqlite(client), Call::Put) => {
                let ttl = Some(TTL.as_secs().try_into()?);
                client.put_bytes(Sessions, key, VALUE.to_vec(), ttl).await.map(|()| true)?
            }
            (Self::Hiqlite(client), Call::Get) => client.get_bytes(Sessions, key).await?.is_some(),
        };
        if is_done { Ok(()) } else { Err("a value is missing".into()) }
    }
}

fn find_free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Vec<_>>();
    listeners.into_iter().map(|it| Ok(it?.local_addr()?.to_string())).collect()
}

async fn start_switchboard(dir: &Path) -> Result<Vec<ReplicatedStore>> {
    let addresses = find_free_addresses(3)?;
    let mut starts = JoinSet::new();
    for id in 1..=3 {
        let dir = dir.join(format!("switchboard-{id}"));
        starts.spawn(ReplicatedStore::start(ClusterOptions::new(id, dir, (1..).zip(&addresses))));
    }
    starts.join_all().await.into_iter().map(|it| Ok(it?)).collect()
}

async fn start_hiqlite(dir: &Path) -> Result<Vec<Handle>> {
    let addresses = find_free_addresses(6)?;
    let mut starts = JoinSet::new();
    let nodes = (1..).zip(addresses.chunks(2));
    let nodes: Vec<_> = nodes
        .map(|(id, it)| Node { id, addr_raft: it[0].clone(), addr_api: it[1].clone() })
        .collect();
    for node_id in 1..=3 {
        let config = NodeConfig {
            node_id,
            nodes: nodes.clone(),
            listen_addr_api: "127.0.0.1".into(),
            listen_addr_raft: "127.0.0.1".into(),
            data_dir: dir.join(format!("hiqlite-{node_id}")).display().to_string().into(),
            wal_sync: LogSync::Immediate,
            cache_storage_disk: true,
            secret_raft: "only for this measurement".to_owned(),
            secret_api: "only for this measurement".to_owned(),
            ..NodeConfig::default()
        };
        starts.spawn(async {
            let client = hiqlite::start_node_with_cache::<Sessions>(config).await?;
            client.wait_until_healthy_cache().await;
            while client.metrics_cache().await?.membership_config.voter_ids().count() < 3 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Ok(Handle::Hiqlite(client))
        });
    }
    starts.join_all().await.into_iter().collect()
}

/// Writes every key, and gives the followers time to apply it.
async fn fill(nodes: &[Handle]) -> Result<()> {
    let mut callers = JoinSet::<Result<()>>::new();
    for caller in 0..64 {
        let node = nodes[caller % 3].clone();
        callers.spawn(async move {
            for number in (caller..KEYS).step_by(64) {
                node.call(Call::Put, number).await?;
            }
            Ok(())
        });
    }
    callers.join_all().await.into_iter().collect::<Result<()>>()?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    Ok(())
}

/// Prints a row for one call at a time, and one for 64. Each caller takes the nodes in turn.
async fn measure(name: &str, nodes: &[Handle], call: Call, duration: Duration) -> Result<()> {
    for in_flight in [1, 64] {
        let started = Instant::now();
        let mut callers = JoinSet::<Result<_>>::new();
        for caller in 0..in_flight {
            let nodes = nodes.to_vec();
            callers.spawn(async move {
                let mut latencies = Vec::new();
                let mut before = Instant::now();
                while before < started + duration {
                    let number = caller + latencies.len() * in_flight;
                    nodes[number % 3].call(call, number * 7_919).await?;
                    // A read from memory never waits, and would keep the nodes' tasks from running.
                    tokio::task::coop::consume_budget().await;
                    let now = Instant::now();
                    latencies.push(now - std::mem::replace(&mut before, now));
                }
                Ok(latencies)
            });
        }
        let all = callers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
        let seconds = started.elapsed().as_secs_f64();
        let mut latencies = all.concat();
        latencies.sort_unstable();
        let rate = latencies.len() as f64 / seconds;
        let [p50, p99] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100]);
        println!("| {name} | {in_flight} | {rate:.0} | {p50:.1?} | {p99:.1?} |");
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let duration = Duration::from_secs(std::env::args().nth(1).map_or(Ok(5), |it| it.parse())?);
    let dir = tempfile::tempdir()?;
    println!("| call | in flight | a second | p50 | p99 |\n|---|---|---|---|---|");

    let stores = start_switchboard(dir.path()).await?;
    let fresh: Vec<_> = stores.iter().map(|it| Handle::Switchboard(it.clone().into())).collect();
    let stale: Vec<_> =
        stores.iter().map(|it| Handle::Switchboard(it.allow_stale(Duration::MAX))).collect();
    fill(&fresh).await?;
    measure("Switchboard put", &fresh, Call::Put, duration).await?;
    measure("Switchboard get, fresh", &fresh, Call::Get, duration).await?;
    measure("Switchboard get, stale", &stale, Call::Get, duration).await?;
    for store in stores {
        store.close().await?;
    }

    let clients = start_hiqlite(dir.path()).await?;
    fill(&clients).await?;
    measure("Hiqlite put", &clients, Call::Put, duration).await?;
    measure("Hiqlite get, stale", &clients, Call::Get, duration).await?;
    // Hiqlite's shutdown takes many seconds, and the data is not needed.
    drop(dir);
    std::process::exit(0)
}
