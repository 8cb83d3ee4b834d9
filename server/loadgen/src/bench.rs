//! Measures the throughput and latency of claims, look-ups, enqueues and values at the store, and
//! of messages between devices.

mod claim;
mod enqueue;
mod locate;
mod message;
mod values;

pub use claim::{bench_claim, register};
pub use enqueue::bench_enqueue;
pub use locate::{bench_locate, bench_locate_in_directory};
pub use message::{MessageOptions, bench_message};
pub use values::{ValuesLoad, ValuesOptions, ValuesReport, bench_values};

pub(crate) use claim::ClaimConnection;
pub(crate) use enqueue::EnqueueConnection;
pub(crate) use locate::LocateConnection;

use std::sync::LazyLock;

use bytes::Bytes;
use clap::Args;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_sdk::Client;
use tonic::transport::Channel;

use crate::limits::{BODY_POOL_BYTES, LOAD_CONNECTIONS_MAX, LOAD_USERS_MAX};
use crate::load::{LoadPlan, LoadSettings};
use crate::options::number;

/// Options of benchmarks that call the store.
#[derive(Debug, Clone, Copy, Args)]
pub struct BatchOptions {
    /// Connections to each server
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = number(1, LOAD_CONNECTIONS_MAX))]
    pub connections: usize,
    /// Number of users; their names begin with `bench-`
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    #[arg(value_parser = number(1, LOAD_USERS_MAX))]
    pub users: u64,
    /// Items in each call
    #[arg(long, value_name = "N", default_value_t = 64)]
    #[arg(value_parser = number(1, ITEMS_PER_BATCH_MAX))]
    pub batch: usize,
}

impl BatchOptions {
    fn to_settings(
        self,
        command: &'static str,
        item: &'static str,
        calls: &'static str,
        plan: &LoadPlan,
    ) -> LoadSettings {
        let BatchOptions { connections, users, batch } = self;
        let in_flight = plan.in_flight;
        LoadSettings { command, item, calls, connections, in_flight, batch, users, size: None }
    }
}

/// How batches reach the store.
pub enum StoreConnection {
    /// Over streams, to the leader of each item's shard.
    Stream(Client),
    /// In a unary call for each batch, to one node. The node forwards the items that belong to
    /// other leaders.
    Unary(Channel),
}

/// Returns the label that reports use for these connections: `stream` or `unary`.
fn call_kind(connections: &[StoreConnection]) -> &'static str {
    match connections.first() {
        Some(StoreConnection::Unary(_)) => "unary",
        _ => "stream",
    }
}

/// Returns the status label under which a report counts the items of a failed unary call.
fn failed_call_status(status: &tonic::Status) -> &'static str {
    match status.code() {
        tonic::Code::ResourceExhausted => "OVERLOADED",
        tonic::Code::Unavailable => "UNAVAILABLE",
        tonic::Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        tonic::Code::InvalidArgument => "INVALID_ARGUMENT",
        _ => FAILED,
    }
}

/// The status label for failed calls that have no more specific label.
const FAILED: &str = "FAILED";

/// Returns a message body that does not compress, like ciphertext. That also holds for many bodies
/// together, which is how a checkpoint compresses them.
pub(crate) fn random_body(bytes: usize) -> Bytes {
    static POOL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut pool = vec![0; BODY_POOL_BYTES];
        rand::fill(&mut pool[..]);
        pool.into()
    });
    let start = rand::random_range(0..=BODY_POOL_BYTES - bytes);
    POOL.slice(start..start + bytes)
}
