//! Measures look-ups of users, which chats make for each message.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use switchboard_api::limits::{GRPC_MESSAGE_BYTES_MAX, ITEMS_PER_BATCH_MAX};
use switchboard_api::v1::session_service_client::SessionServiceClient;
use switchboard_api::v1::{ItemStatus, LocateRequest, Read};
use switchboard_sdk::Client;

use super::claim::{build_claim_items, register};
use super::{BatchOptions, FAILED, StoreConnection, call_kind, failed_call_status};
use crate::LoadError;
use crate::load::users::UserPool;
use crate::load::{LoadCallResult, LoadPlan, LoadReport, LoadTarget, run_load};

/// Claims a session for each user, then looks up random users. An item counts as done if its
/// session was found. Deregisters at the end, which ends these sessions.
pub fn bench_locate<'a>(
    client: &'a Client,
    connections: Vec<StoreConnection>,
    options: BatchOptions,
    read: Read,
    plan: &'a LoadPlan,
) -> LocalBoxFuture<'a, Result<LoadReport, LoadError>> {
    Box::pin(async move {
        let calls = call_kind(&connections);
        let settings = options.to_settings("locate", "user", calls, plan);
        let users = UserPool::new(options.users);
        let name = format!("bench-{}", std::process::id());
        let (registration, lease) = register(client, &name).await?;
        if !plan.quiet {
            eprintln!("claiming sessions of {} users", options.users);
        }
        for batch in users.batches(ITEMS_PER_BATCH_MAX) {
            client.claim(lease.gateway_id, lease.incarnation, build_claim_items(batch)).await?;
        }
        let connections = connections.into_iter().map(|connection| {
            let (users, batch) = (users.clone(), options.batch);
            Arc::new(LocateConnection { connection, users, batch, read, has_sessions: true })
        });
        let result = run_load(connections.collect(), options.batch, plan).await;
        registration.deregister().await;
        Ok(LoadReport::new(settings, plan, result))
    })
}

/// Looks up users over one connection.
pub(crate) struct LocateConnection {
    pub(crate) connection: StoreConnection,
    pub(crate) users: UserPool,
    pub(crate) batch: usize,
    pub(crate) read: Read,
    /// Whether all users have a session. If true, a look-up that finds no session counts as
    /// refused.
    pub(crate) has_sessions: bool,
}

impl LoadTarget for LocateConnection {
    async fn call(&self, number: u64) -> LoadCallResult {
        let users = self.users.choose(number, self.batch).collect();
        let located = match &self.connection {
            StoreConnection::Stream(client) => {
                let located = client.locate(users, self.read).await;
                located.map(|located| located.results).map_err(|_| FAILED)
            }
            StoreConnection::Unary(channel) => {
                let mut service = SessionServiceClient::new(channel.clone())
                    .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
                let located = service.locate(LocateRequest { users, read: self.read.into() }).await;
                let results = located.map(|located| located.into_inner().results);
                results.map_err(|status| failed_call_status(&status))
            }
        };
        let mut result = LoadCallResult::default();
        match located {
            Ok(users) => users.iter().for_each(|user| match user.status() {
                ItemStatus::Ok if self.has_sessions && user.sessions.is_empty() => {
                    result.count_refused("NO_SESSION", 1);
                }
                status => result.count(status),
            }),
            Err(status) => result.count_refused(status, self.batch as u64),
        }
        result
    }
}
