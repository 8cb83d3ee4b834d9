//! C14revoked: the memory of a million revocations and a million erasures, and C14 afterwards.
//!
//! The cluster is that of C14. Memory is the growth of a node's anonymous memory, as the mean of the
//! three nodes. The calls have no request ids, because their marks would count too, and go after
//! eleven minutes. Before the first reading, a few users are revoked again and again. That fills the
//! buffers and caches of the log.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use switchboard_api::v1::{
    DeviceRef, EraseRequest, ItemStatus, RevokeRequest, user_service_client::UserServiceClient,
};
use tonic::transport::Channel;

use super::failover::{SHARDS, describe_outages, measure_outages};
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::{anonymous_bytes, timed};
use crate::run::BenchRun;

const USERS: u64 = 1_000_000;
const BATCH_USERS: u64 = 1_000;
const BATCHES_IN_FLIGHT: usize = 4;
/// Lets the followers apply everything, and the allocator return what was freed.
const SETTLE_TIME: Duration = Duration::from_secs(3);

type UserClient = UserServiceClient<Channel>;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let users = run.scaled(USERS);
    let mut cluster = StoreCluster::start::<3>(run, SHARDS)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let addresses = cluster.addresses();
    let address = addresses.split(',').next().context("the cluster has no node")?;
    let channel = runtime.block_on(Channel::from_shared(format!("http://{address}"))?.connect())?;
    let client = UserClient::new(channel);

    run.print_progress("C14revoked: warm-up");
    runtime.block_on(call_in_batches(users, |_| revoke(client.clone(), 0)))?;
    let bytes_before = measure_node_bytes(&cluster)?;
    run.print_progress(format_args!("C14revoked: {users} revocations and as many erasures"));
    let revocations = call_in_batches(users, |first| revoke(client.clone(), first));
    let ((), revoke_seconds) = timed(|| runtime.block_on(revocations))?;
    let bytes_revoked = measure_node_bytes(&cluster)?;
    runtime.block_on(call_in_batches(users, |first| erase(client.clone(), users + first)))?;
    let bytes_erased = measure_node_bytes(&cluster)?;

    let users = users as f64;
    let revocation_bytes = (bytes_revoked - bytes_before) / users;
    let erasure_bytes = (bytes_erased - bytes_revoked) / users;
    let mut entries = vec![
        rate("C14revoked.rate", "users revoked, three nodes", users / revoke_seconds),
        cost("C14revoked.memory", "memory of a node for a revocation", revocation_bytes, "B"),
        cost("C14revoked.erasure", "memory of a node for an erasure", erasure_bytes, "B"),
    ];
    let outages = measure_outages(run, &mut cluster)?;
    entries.extend(describe_outages("C14revoked", &outages).map(|(entry, _)| entry));
    Ok(entries)
}

/// `call` gets the number of the first user of a batch, and returns the status of each user.
async fn call_in_batches<F>(users: u64, call: impl Fn(u64) -> F) -> Result<()>
where
    F: Future<Output = Result<Vec<ItemStatus>>>,
{
    let batches = stream::iter((0..users).step_by(BATCH_USERS as usize));
    let mut answers = batches.map(call).buffer_unordered(BATCHES_IN_FLIGHT);
    while let Some(statuses) = answers.try_next().await? {
        let refusal = statuses.into_iter().find(|status| *status != ItemStatus::Ok);
        ensure!(refusal.is_none(), "the store refused a user: {refusal:?}");
    }
    Ok(())
}

async fn revoke(mut client: UserClient, first: u64) -> Result<Vec<ItemStatus>> {
    let devices = list_batch(first).map(|user| DeviceRef { user, device: 0 }).collect();
    let response = client.revoke(RevokeRequest { devices, ..RevokeRequest::default() }).await?;
    Ok(response.get_ref().results.iter().map(|result| result.status()).collect())
}

async fn erase(mut client: UserClient, first: u64) -> Result<Vec<ItemStatus>> {
    let users = list_batch(first).collect();
    let response = client.erase(EraseRequest { users, ..EraseRequest::default() }).await?;
    Ok(response.get_ref().results.iter().map(|result| result.status()).collect())
}

/// The names have 16 bytes.
fn list_batch(first: u64) -> impl Iterator<Item = Bytes> {
    (first..first + BATCH_USERS).map(|number| format!("guest-{number:010}").into())
}

fn measure_node_bytes(cluster: &StoreCluster) -> Result<f64> {
    std::thread::sleep(SETTLE_TIME);
    let pids = cluster.pids();
    let total: u64 = pids.iter().copied().map(anonymous_bytes).sum::<Result<_>>()?;
    Ok(total as f64 / pids.len() as f64)
}
