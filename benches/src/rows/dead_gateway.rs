//! C15: how fast a dead gateway's million sessions disappear, and whether their removal slows down
//! other users.
//!
//! On three store nodes, one gateway claims a million sessions and another ten thousand. The first
//! gateway deregisters, which writes the same log entry as the expiry of its lease. The row
//! measures how long look-ups still find the dead gateway's sessions, and how many they find after
//! the store has confirmed the deregistration. Meanwhile, an open loop looks up one user of the
//! surviving gateway every 2 ms. Its latency is measured in two periods: before the deregistration,
//! and from then until the dead sessions are removed from memory.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_api::v1::claim_request::Item;
use switchboard_api::v1::claim_response::Result as ClaimResult;
use switchboard_api::v1::{DeviceRef, ItemStatus, Read};
use switchboard_loadgen::bench::register;
use switchboard_sdk::{Client, ClientOptions, Lease};
use tokio::sync::watch;

use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost};
use crate::measure::percentile;
use crate::run::BenchRun;
use crate::workload::user;

/// Sessions of the gateway that ends.
const SESSIONS: u64 = 1_000_000;
/// Sessions of the gateway that stays.
const OTHER_SESSIONS: u64 = 10_000;
/// Number of claim batches in flight.
const CLAIM_BATCHES: usize = 8;
/// How many users of the dead gateway each look-up asks for.
const SAMPLE_USERS: u64 = 512;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(2);
/// How long look-ups run before the gateway ends.
const CALM_TIME: Duration = Duration::from_secs(5);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);
const LEASE_TIMEOUT: Duration = Duration::from_secs(20);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

struct DeadGatewayFigures {
    /// Time until a look-up found no session of the gateway.
    hidden_after: Duration,
    /// Sessions found after the answer to the deregistration.
    found_after_answer: usize,
    calm_lookups: Vec<Duration>,
    lookups: Vec<Duration>,
    /// Time until all sessions were removed from memory.
    removed_after: Duration,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let sessions = run.scaled(SESSIONS);
    let cluster = StoreCluster::start::<3>(run, StoreCluster::DEFAULT_SHARDS)?;
    let addresses: Vec<String> = cluster.addresses().split(',').map(str::to_owned).collect();
    let runtime = tokio::runtime::Runtime::new()?;
    let mut figures = runtime.block_on(end_gateway(run, &addresses, sessions))?;
    let ms = |id: &str, description: &str, duration: Duration| {
        cost(id, description, duration.as_secs_f64() * 1e3, "ms")
    };
    let hidden = format!("time until no session of a gateway with {sessions} sessions is found");
    let found = figures.found_after_answer as f64;
    let p999 = percentile(&mut figures.lookups, 0.999);
    let calm_p999 = percentile(&mut figures.calm_lookups, 0.999);
    let slowest = percentile(&mut figures.lookups, 1.0);
    let slowest_calm = percentile(&mut figures.calm_lookups, 1.0);
    let removed = figures.removed_after.as_secs_f64();
    Ok(vec![
        ms("C15.hidden", &hidden, figures.hidden_after),
        cost("C15.found", "sessions found after the deregistration", found, "").target(0.0),
        ms("C15.pause", "slowest look-up of other users until the sessions are removed", slowest),
        ms("C15.p999", "look-ups of other users while the sessions are removed, p99.9", p999)
            .baseline("before", calm_p999.as_secs_f64() * 1e3)
            .target_times_peer(2.0),
        ms("C15.calm", "slowest look-up of other users before the gateway ends", slowest_calm),
        cost("C15.swept", "time until the sessions are removed from memory", removed, "s"),
    ])
}

async fn end_gateway(
    run: &BenchRun,
    addresses: &[String],
    sessions: u64,
) -> Result<DeadGatewayFigures> {
    let client = Client::connect(addresses, ClientOptions::default())?;
    client.ready(LEASE_TIMEOUT).await?;
    run.print_progress(format_args!("C15: {sessions} claims"));
    let (ending, ending_lease) = register(&client, "ending").await?;
    let (_other, other_lease) = register(&client, "other").await?;
    claim_sessions(&client, ending_lease, 0, sessions).await?;
    claim_sessions(&client, other_lease, sessions, OTHER_SESSIONS).await?;
    let calm_lookups = BackgroundLookups::start(addresses, sessions).await?;
    tokio::time::sleep(CALM_TIME).await;
    let calm_lookups = calm_lookups.stop().await?;

    run.print_progress("C15: end of the gateway");
    let lookups = BackgroundLookups::start(addresses, sessions).await?;
    let hidden = tokio::spawn(wait_until_hidden(client.clone(), sessions));
    let started = Instant::now();
    ending.deregister().await;
    let found_after_answer = count_found(&client, sessions).await?;
    let hidden_after = hidden.await?? - started;
    wait_until_removed(addresses).await?;
    Ok(DeadGatewayFigures {
        hidden_after,
        found_after_answer,
        calm_lookups,
        removed_after: started.elapsed(),
        lookups: lookups.stop().await?,
    })
}

/// Claims sessions of `count` users, starting with user `first`.
async fn claim_sessions(client: &Client, lease: Lease, first: u64, count: u64) -> Result<()> {
    let end = first + count;
    let batches = (first..end).step_by(ITEMS_PER_BATCH_MAX).map(|start| async move {
        let item = |n: u64| Item {
            device: Some(DeviceRef { user: Bytes::copy_from_slice(&user(n)), device: 1 }),
            connection_id: n + 1,
            ..Item::default()
        };
        let batch = start..(start + ITEMS_PER_BATCH_MAX as u64).min(end);
        let mut items: Vec<Item> = batch.map(item).collect();
        // A new cluster is still transferring leaderships, and a shard accepts no claims while it
        // has no leader.
        let started = Instant::now();
        while !items.is_empty() {
            let is_late = started.elapsed() > CLAIM_TIMEOUT;
            ensure!(!is_late, "{} claims had no leader for {CLAIM_TIMEOUT:?}", items.len());
            let results = client.claim(lease.gateway_id, lease.incarnation, items.clone()).await?;
            items = unavailable_items(items, &results)?;
        }
        anyhow::Ok(())
    });
    iter(batches).buffer_unordered(CLAIM_BATCHES).try_collect::<Vec<()>>().await?;
    Ok(())
}

/// Returns the claims that were answered UNAVAILABLE because their shard had no leader. Fails on
/// any other error status.
fn unavailable_items(items: Vec<Item>, results: &[ClaimResult]) -> Result<Vec<Item>> {
    let mut unavailable = Vec::new();
    for (item, result) in items.into_iter().zip(results) {
        match result.status() {
            ItemStatus::Ok => {}
            ItemStatus::Unavailable => unavailable.push(item),
            status => return Err(anyhow!("a claim was refused: {status:?}")),
        }
    }
    Ok(unavailable)
}

/// Looks up users of the ended gateway, and returns the number of sessions found.
async fn count_found(client: &Client, sessions: u64) -> Result<usize> {
    let users = 0..SAMPLE_USERS;
    let users = users.map(|n| Bytes::copy_from_slice(&user(n * sessions / SAMPLE_USERS)));
    let located = client.locate(users.collect(), Read::Lease).await?;
    let refused = located.results.iter().find(|result| result.status() != ItemStatus::Ok);
    ensure!(refused.is_none(), "a look-up was refused: {refused:?}");
    Ok(located.results.iter().map(|result| result.sessions.len()).sum())
}

/// Repeats look-ups until a look-up finds no session. Returns the time at which that look-up was
/// sent.
async fn wait_until_hidden(client: Client, sessions: u64) -> Result<Instant> {
    loop {
        let sent = Instant::now();
        if count_found(&client, sessions).await? == 0 {
            return Ok(sent);
        }
    }
}

/// Waits until all replicas have removed the sessions of the ended gateway from memory.
async fn wait_until_removed(addresses: &[String]) -> Result<()> {
    let started = Instant::now();
    for address in addresses {
        let node = Client::connect(std::slice::from_ref(address), ClientOptions::default())?;
        loop {
            let status = node.status().await?;
            let sessions: u64 = status.shards.iter().map(|shard| shard.sessions).sum();
            if sessions <= OTHER_SESSIONS {
                break;
            }
            let is_late = started.elapsed() > REMOVAL_TIMEOUT;
            ensure!(!is_late, "{address} still has {sessions} sessions after {REMOVAL_TIMEOUT:?}");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
    Ok(())
}

/// A background task that keeps looking up users of the surviving gateway.
struct BackgroundLookups {
    stop: watch::Sender<bool>,
    task: tokio::task::JoinHandle<Result<Vec<Duration>>>,
}

impl BackgroundLookups {
    async fn start(addresses: &[String], first_user: u64) -> Result<Self> {
        let client = Client::connect(addresses, ClientOptions::default())?;
        client.ready(LEASE_TIMEOUT).await?;
        let (stop, is_stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut latencies = Vec::new();
            let mut interval = tokio::time::interval(LOOKUP_INTERVAL);
            for n in 0.. {
                if *is_stopped.borrow() {
                    break;
                }
                // Latency counts from the scheduled time. It therefore includes the wait for a slow
                // previous look-up.
                let scheduled = interval.tick().await.into_std();
                look_up(&client, first_user + n % OTHER_SESSIONS, scheduled).await?;
                latencies.push(scheduled.elapsed());
            }
            Ok(latencies)
        });
        Ok(Self { stop, task })
    }

    /// Stops the look-ups and returns their latencies.
    async fn stop(self) -> Result<Vec<Duration>> {
        self.stop.send_replace(true);
        self.task.await.map_err(|error| anyhow!("the look-ups failed: {error}"))?
    }
}

/// Looks up a user who has a session. Repeats the look-up while the shard has no leader.
async fn look_up(client: &Client, n: u64, scheduled: Instant) -> Result<()> {
    loop {
        let located = client.locate(vec![Bytes::copy_from_slice(&user(n))], Read::Lease).await?;
        let result = located.results.first().context("the answer to a look-up is empty")?;
        if result.status() != ItemStatus::Unavailable {
            let is_found = result.sessions.len() == 1;
            ensure!(is_found, "a session of the other gateway was not found: {result:?}");
            return Ok(());
        }
        let is_late = scheduled.elapsed() > LEASE_TIMEOUT;
        ensure!(!is_late, "a shard had no leader for {LEASE_TIMEOUT:?}");
    }
}
