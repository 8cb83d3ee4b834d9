//! Measures claims, which gateways make when devices connect.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use switchboard_api::v1::DeviceRef;
use switchboard_api::v1::claim_request::Item;
use switchboard_api::v1::register_request::Kind;
use switchboard_sdk::{Client, Lease, Load, Registration};

use super::{BatchOptions, FAILED};
use crate::LoadError;
use crate::load::users::UserPool;
use crate::load::{LoadCallResult, LoadPlan, LoadReport, LoadTarget, run_load};

/// Timeout for registering the benchmark as a gateway.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Registers as a gateway that has no real devices, and claims sessions for random users.
/// Deregisters at the end, which ends these sessions.
pub fn bench_claim<'a>(
    client: &'a Client,
    connections: Vec<Client>,
    options: BatchOptions,
    plan: &'a LoadPlan,
) -> LocalBoxFuture<'a, Result<LoadReport, LoadError>> {
    Box::pin(async move {
        let settings = options.to_settings("claim", "claim", "unary", plan);
        let name = format!("bench-{}", std::process::id());
        let (registration, lease) = register(client, &name).await?;
        let users = UserPool::new(options.users);
        let connections = connections.into_iter().map(|client| {
            Arc::new(ClaimConnection { client, lease, users: users.clone(), batch: options.batch })
        });
        let result = run_load(connections.collect(), options.batch, plan).await;
        registration.deregister().await;
        Ok(LoadReport::new(settings, plan, result))
    })
}

/// Registers as a gateway. The lease is renewed until the `Registration` is dropped.
pub async fn register(client: &Client, name: &str) -> Result<(Registration, Lease), LoadError> {
    // Nothing listens on this port: pushes to the claimed sessions fail, which is harmless.
    let registration =
        Registration::start(client.clone(), name, "127.0.0.1:9", Kind::Gateway, Load::default)?;
    let mut lease = registration.lease();
    let held = tokio::time::timeout(REGISTRATION_TIMEOUT, lease.wait_for(Lease::is_held)).await;
    let held = held.ok().and_then(Result::ok).map(|lease| *lease);
    Ok((registration, held.ok_or(LoadError::Registration)?))
}

/// Builds one claim item for the primary device of each user.
pub(super) fn build_claim_items(users: impl IntoIterator<Item = Bytes>) -> Vec<Item> {
    // The store would answer a claim with a known connection as a repeat, without a commit.
    static NEXT_CONNECTION_ID: AtomicU64 = AtomicU64::new(1);
    let item = |user| Item {
        device: Some(DeviceRef { user, device: 1 }),
        connection_id: NEXT_CONNECTION_ID.fetch_add(1, Ordering::Relaxed),
        ..Item::default()
    };
    users.into_iter().map(item).collect()
}

/// Claims sessions over one client.
pub(crate) struct ClaimConnection {
    pub(crate) client: Client,
    pub(crate) lease: Lease,
    pub(crate) users: UserPool,
    pub(crate) batch: usize,
}

impl LoadTarget for ClaimConnection {
    async fn call(&self, number: u64) -> LoadCallResult {
        let items = build_claim_items(self.users.choose(number, self.batch));
        let Lease { gateway_id, incarnation, .. } = self.lease;
        let mut result = LoadCallResult::default();
        match self.client.claim(gateway_id, incarnation, items).await {
            Ok(claims) => claims.iter().for_each(|claim| result.count(claim.status())),
            Err(_) => result.count_refused(FAILED, self.batch as u64),
        }
        result
    }
}
