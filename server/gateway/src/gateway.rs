//! State shared by all connections of a gateway.

use std::{io, sync::Arc, time::Duration};

use switchboard_api::v1::{DeviceRef, SessionInfo};
use switchboard_process::tasks::spawn;
use switchboard_sdk::{Alarms, Client, Lease, internal::ClientInternals as _};
use switchboard_transport::InProcessNetwork;
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ack_schedule::AckSchedule,
    cell_health::CellHealth,
    clock::now,
    config::GatewayConfig,
    connection::{ConnectionEvent, ConnectionHandle, ConnectionTable},
    files::FileService,
    metrics::GatewayMetrics,
    route::ChatStreams,
    sessions::{
        drain_state::DrainState,
        replacement_notices::ReplacementNotifier,
        reports::ChatReports,
        signal_relay::SignalRelay,
        store_requests::{BatchClient, StoreRequests},
    },
    tokens::{TokenChecker, TokenGrant},
    user_limits::UserLimits,
};

/// The session of a redirected device is released after this time.
const REDIRECTED_RELEASE_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct Gateway {
    pub(crate) config: GatewayConfig,
    pub(crate) lease: watch::Receiver<Lease>,
    pub(crate) connections: Arc<ConnectionTable>,
    pub(crate) chat_streams: Arc<ChatStreams>,
    pub(crate) store: Arc<StoreRequests>,
    pub(crate) alarms: Alarms,
    pub(crate) cells: Arc<CellHealth>,
    pub(crate) files: Arc<FileService>,
    pub(crate) ack_schedule: AckSchedule,
    pub(crate) notices: ReplacementNotifier,
    pub(crate) signals: SignalRelay,
    pub(crate) reports: Arc<ChatReports>,
    pub(crate) tokens: Arc<TokenChecker>,
    pub(crate) metrics: Arc<GatewayMetrics>,
    /// Notified when the stream of a chat ends, because pushes may be lost.
    pub(crate) chat_stream_ended: Arc<Notify>,
    pub(crate) drain: Arc<DrainState>,
    /// The tasks of listeners and connections.
    pub(crate) tasks: TaskTracker,
    pub(crate) user_limits: Arc<UserLimits>,
}

impl Gateway {
    /// Starts the tasks that all connections share. The tasks end when `stop` is cancelled.
    pub(crate) fn start(
        config: GatewayConfig,
        (client, batch_client): (&Client, BatchClient),
        local: InProcessNetwork,
        lease: watch::Receiver<Lease>,
        connections: Arc<ConnectionTable>,
        tokens: Arc<TokenChecker>,
        stop: &CancellationToken,
    ) -> io::Result<Arc<Self>> {
        let files = Arc::new(FileService::new(&config, client.clone())?);
        let tasks = client.background_tasks().until(stop);
        tasks.start("file_sharing", (files.clone(), lease.clone()), |(files, lease)| {
            files.stay_signed_in(lease)
        });
        let metrics = Arc::new(GatewayMetrics::new());
        let chat_stream_ended = Arc::default();
        let chat_streams = ChatStreams::start(
            client,
            local,
            Arc::clone(&chat_stream_ended),
            metrics.clone(),
            &tasks,
        );
        let ack_schedule = AckSchedule::new(Duration::from_millis(config.ack_delay_ms), now());
        Ok(Arc::new(Self {
            files,
            cells: Arc::new(CellHealth::new(client.clone(), stop.clone())),
            reports: ChatReports::start(chat_streams.clone(), &tasks),
            chat_streams,
            store: Arc::new(StoreRequests::start(
                client.clone(),
                batch_client,
                ack_schedule.store_wait(),
                stop,
            )),
            ack_schedule,
            alarms: client.alarms(),
            notices: ReplacementNotifier::start(client, &tasks),
            signals: SignalRelay::start(
                client,
                lease.clone(),
                connections.clone(),
                metrics.clone(),
                stop.clone(),
            ),
            tokens,
            user_limits: Arc::new(UserLimits::new(&config)),
            drain: Arc::default(),
            tasks: TaskTracker::new(),
            config,
            lease,
            connections,
            metrics,
            chat_stream_ended,
        }))
    }

    /// Adds a connection to the table. Dropping the returned guard removes the connection.
    pub(crate) fn register(
        self: &Arc<Self>,
        connection_id: u64,
        device: &DeviceRef,
        token: TokenGrant,
        incarnation: u64,
    ) -> RegisteredConnection {
        let handle = self.connections.insert(connection_id, device, incarnation);
        let gateway = self.clone();
        let mut connection = RegisteredConnection {
            gateway,
            handle,
            gateway_id: self.lease.borrow().gateway_id,
            token_issued_at_ms: 0,
            may_reset: true,
            parks_sends: false,
        };
        connection.set_token(token);
        connection
    }

    /// Closes the connection of `session`, which `successor` has replaced. That connection may be
    /// on this gateway or on another one. `is_successor_gone` says that the device of `successor`
    /// has already disconnected.
    pub(crate) fn close_replaced(
        &self,
        successor: &ConnectionHandle,
        session: SessionInfo,
        is_successor_gone: bool,
    ) {
        let lease = *self.lease.borrow();
        if (session.gateway_id, session.incarnation) != (lease.gateway_id, lease.incarnation) {
            self.notices.notify(session, is_successor_gone);
        } else if session.connection_id != successor.connection_id
            && let Some(replaced) = self.connections.get(session.connection_id)
        {
            let event =
                build_replacement_event(successor.connection_id, &session, is_successor_gone);
            replaced.send_event(event);
        }
    }
}

/// Builds the event that tells a local connection that connection `successor_id` has replaced its
/// session.
///
/// While the store is unreachable, claims wait. If the device connects again meanwhile, the older
/// claim may be applied last and replace the session of the newer connection. No other claim will
/// follow, so the device has to connect once more.
fn build_replacement_event(
    successor_id: u64,
    session: &SessionInfo,
    is_successor_gone: bool,
) -> ConnectionEvent {
    let is_newer_than_successor = session.connection_id > successor_id;
    let is_successor_gone = is_successor_gone || is_newer_than_successor;
    ConnectionEvent::Replaced { epoch: session.epoch, is_successor_gone }
}

/// A connection in the gateway's table. Dropping it removes the connection.
pub(crate) struct RegisteredConnection {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) handle: Arc<ConnectionHandle>,
    pub(crate) gateway_id: u32,
    /// The time at which the current login token was issued, Unix milliseconds; 0 if there is no
    /// token.
    pub(crate) token_issued_at_ms: u64,
    /// Whether the current login token allows a new user key.
    pub(crate) may_reset: bool,
    /// See `Hello.parks_sends`.
    pub(crate) parks_sends: bool,
}

impl RegisteredConnection {
    pub(crate) fn set_token(&mut self, token: TokenGrant) {
        self.token_issued_at_ms = token.issued_at_ms;
        self.may_reset = token.may_reset;
        self.handle.set_token_expires_at_s(token.expires_at_s);
    }

    /// Releases the session of a connection that has ended. Does not wait, so that the caller can free
    /// the socket at once.
    pub(crate) fn release(self) {
        self.handle.close();
        let released = self.gateway.store.release(self.handle.release_item());
        drop(self);
        spawn(released);
    }

    /// Releases the session of a redirected device, unless the device has replaced it meanwhile.
    pub(crate) fn release_later(self) {
        let released = self.gateway.store.release(self.handle.release_item());
        spawn(async move {
            tokio::time::sleep(REDIRECTED_RELEASE_DELAY).await;
            released.await;
        });
    }
}

impl Drop for RegisteredConnection {
    fn drop(&mut self) {
        self.gateway.connections.remove(self.handle.connection_id);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::TcpListener;

    use switchboard_api::device::v1::redirect::Reason;
    use switchboard_sdk::{ClientOptions, LeaseState};
    use switchboard_store::{StoreConfig, StoreServer};

    use super::*;
    use crate::{connection::CloseReason, tokens::TokenVerifier};

    /// Starts a real store with two shards.
    pub(crate) async fn start_store(data: &std::path::Path) -> (StoreServer, Client) {
        let any_port = ([127, 0, 0, 1], 0).into();
        let config = StoreConfig {
            data: data.to_owned(),
            single: true,
            shards: 2,
            listen: any_port,
            http: any_port,
            segment_bytes: 4 << 20,
            lease_ms: 60_000,
            ..StoreConfig::default()
        };
        let store = switchboard_store::start(config).await.unwrap();
        store.ready().await;
        let address = store.addresses().iter().find(|it| it.0 == "store-grpc").unwrap().1;
        let patience = Duration::from_secs(60);
        let mut options = ClientOptions::default().with_deadline(patience);
        options.keep_alive_timeout = patience;
        let client = Client::connect(&[address.to_string()], options).unwrap();
        client.ready(patience).await.unwrap();
        (store, client)
    }

    /// Starts a gateway that has no lease. Also returns the listener that stands in for the store:
    /// it accepts connections and never answers.
    pub(crate) fn start_with_silent_store() -> (Arc<Gateway>, TcpListener) {
        let store = TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = vec![store.local_addr().unwrap().to_string()];
        let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
        let batch_client = BatchClient::connect(&client).unwrap();
        let config = GatewayConfig { store: addresses, ..GatewayConfig::default() };
        let tokens = Arc::new(TokenChecker::new(&config, TokenVerifier::accept_any()).unwrap());
        let (_, lease) = watch::channel(Lease {
            gateway_id: 0,
            incarnation: 0,
            state: LeaseState::Lost,
            reconnect_budget_per_s: 0,
        });
        let stop = CancellationToken::new();
        (
            Gateway::start(
                config,
                (&client, batch_client),
                InProcessNetwork::default(),
                lease,
                Arc::default(),
                tokens,
                &stop,
            )
            .unwrap(),
            store,
        )
    }

    #[tokio::test]
    async fn while_the_queue_is_full_only_releases_wait_and_not_the_tasks_of_connections() {
        let (gateway, _store) = start_with_silent_store();
        let id = gateway.connections.new_id();
        let connection = gateway.register(id, &DeviceRef::default(), TokenGrant::UNLIMITED, 1);
        // The queue fills up, because its driver cannot run until this test yields.
        for _ in 0..switchboard_sdk::internal::SessionCalls::QUEUED_MAX {
            gateway.store.try_release(connection.handle.release_item());
        }
        let tasks_before = gateway.tasks.len();
        connection.release();
        assert!(gateway.connections.get(id).is_none());
        assert_eq!(gateway.tasks.len(), tasks_before, "a shutdown waits for no release");
    }

    #[test]
    fn a_device_whose_newer_connection_was_replaced_by_a_late_claim_connects_again() {
        let session = SessionInfo { connection_id: 7, epoch: 40, ..SessionInfo::default() };
        let closes_with = |successor_id, is_successor_gone| {
            let event = build_replacement_event(successor_id, &session, is_successor_gone);
            event.into_input(40).expect_err("the session was replaced")
        };
        let redirect = |reason| CloseReason::Redirect { reason, retry_after_ms: 0 };
        assert_eq!(closes_with(8, false), redirect(Reason::Replaced));
        assert_eq!(closes_with(6, false), redirect(Reason::LeaseLost));
        assert_eq!(closes_with(8, true), redirect(Reason::LeaseLost));
        let event = build_replacement_event(6, &session, true);
        assert!(matches!(event.into_input(41), Ok(None)), "the event is for an earlier session");
    }
}
