//! Measures look-ups of users, which chats make for each message.

use std::{hint::black_box, sync::Arc};

use futures::future::LocalBoxFuture;
use switchboard_api::limits::{GRPC_MESSAGE_BYTES_MAX, ITEMS_PER_BATCH_MAX};
use switchboard_api::v1::session_service_client::SessionServiceClient;
use switchboard_api::v1::{ItemStatus, LocateRequest, Read};
use switchboard_sdk::{Client, Directory, DirectoryError, Registration};
use tonic::transport::Channel;

use super::claim::{build_claim_items, register};
use super::{BatchOptions, FAILED, StoreConnection, call_kind, failed_call_status};
use crate::LoadError;
use crate::load::users::UserPool;
use crate::load::{LoadCallResult, LoadPlan, LoadReport, LoadTarget, run_load};

/// The status label for a user whose session was not found.
const NO_SESSION: &str = "NO_SESSION";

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
        let registration = claim_sessions(client, options.users, plan).await?;
        let connections = connections.into_iter().map(|connection| {
            let users = users.clone();
            let batch = options.batch;
            Arc::new(LocateConnection { connection, users, batch, read, has_sessions: true })
        });
        let result = run_load(connections.collect(), options.batch, plan).await;
        registration.deregister().await;
        Ok(LoadReport::new(settings, plan, result))
    })
}

/// Like [`bench_locate`], but each look-up is a call of the `Directory`. Each user in flight has a task.
pub fn bench_locate_in_directory<'a>(
    client: &'a Client,
    connections: Vec<Client>,
    options: BatchOptions,
    plan: &'a LoadPlan,
) -> LocalBoxFuture<'a, Result<LoadReport, LoadError>> {
    Box::pin(async move {
        let plan = LoadPlan { in_flight: plan.in_flight * options.batch, ..plan.clone() };
        let options = BatchOptions { batch: 1, ..options };
        let settings = options.to_settings("locate", "user", "directory", &plan);
        let registration = claim_sessions(client, options.users, &plan).await?;
        let mut directories = Vec::new();
        for connection in connections {
            let users = UserPool::new(options.users);
            directories
                .push(Arc::new(DirectoryLookUps { directory: connection.directory(), users }));
        }
        let result = run_load(directories, 1, &plan).await;
        registration.deregister().await;
        Ok(LoadReport::new(settings, &plan, result))
    })
}

async fn claim_sessions(
    client: &Client,
    users: u64,
    plan: &LoadPlan,
) -> Result<Registration, LoadError> {
    let name = format!("bench-{}", std::process::id());
    let (registration, lease) = register(client, &name).await?;
    if !plan.quiet {
        eprintln!("claiming sessions of {users} users");
    }
    for batch in UserPool::new(users).batches(ITEMS_PER_BATCH_MAX) {
        client.claim(lease.gateway_id, lease.incarnation, build_claim_items(batch)).await?;
    }
    Ok(registration)
}

struct DirectoryLookUps {
    directory: Directory,
    users: UserPool,
}

impl LoadTarget for DirectoryLookUps {
    async fn call(&self, number: u64) -> LoadCallResult {
        let user = self.users.choose_joined(number, 1);
        let mut result = LoadCallResult::default();
        match black_box(self.directory.locate(user).await) {
            Ok(sessions) if sessions.is_empty() => result.count_refused(NO_SESSION, 1),
            Ok(_) => result.count(ItemStatus::Ok),
            Err(DirectoryError::Unavailable { .. }) => result.count(ItemStatus::Unavailable),
            Err(_) => result.count_refused(FAILED, 1),
        }
        result
    }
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
        match &self.connection {
            StoreConnection::Stream(client) => self.call_on_stream(client, number).await,
            StoreConnection::Unary(channel) => self.call_unary(channel, number).await,
        }
    }
}

impl LocateConnection {
    async fn call_on_stream(&self, client: &Client, number: u64) -> LoadCallResult {
        let names = self.users.choose_joined(number, self.batch);
        let users = Vec::from_iter(names.chunks(names.len() / self.batch));
        let mut result = LoadCallResult::default();
        let Ok(located) = client.locate_view(&users, self.read).await else {
            result.count_refused(FAILED, self.batch as u64);
            return result;
        };
        for user in located.users() {
            let mut is_online = false;
            for (device, session) in user.sessions() {
                // The view decodes only what is read, so a fair measurement reads every field.
                black_box((device, session, user.gateway_name(&session)));
                is_online = true;
            }
            self.count_user(&mut result, user.status(), is_online);
        }
        result
    }

    async fn call_unary(&self, channel: &Channel, number: u64) -> LoadCallResult {
        let users = self.users.choose(number, self.batch).collect();
        let mut service = SessionServiceClient::new(channel.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let request = LocateRequest { users, read: self.read.into(), packed: false };
        let mut result = LoadCallResult::default();
        match service.locate(request).await {
            Ok(response) => {
                for user in response.into_inner().results {
                    self.count_user(&mut result, user.status(), !user.sessions.is_empty());
                }
            }
            Err(status) => result.count_refused(failed_call_status(&status), self.batch as u64),
        }
        result
    }

    fn count_user(&self, result: &mut LoadCallResult, status: ItemStatus, is_online: bool) {
        if status == ItemStatus::Ok && self.has_sessions && !is_online {
            result.count_refused(NO_SESSION, 1);
        } else {
            result.count(status);
        }
    }
}
