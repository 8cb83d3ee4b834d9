//! One incarnation of the gateway of one's own: its lease, and the events of its sessions.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use switchboard_api::v1::gateway_event::Kind;
use switchboard_api::v1::gateway_event_service_client::GatewayEventServiceClient;
use switchboard_api::v1::gateway_service_client::GatewayServiceClient;
use switchboard_api::v1::{
    GatewayEvent, KeepAliveRequest, RegisterResponse, WatchGatewayEventsRequest,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::store_calls::BalancedStore;
use crate::limits::{OWN_RENEWAL_PAUSE, OWN_RENEWAL_TIMEOUT, OWN_RETRY_PAUSE};
use crate::testbed::balancer::GrpcBalancer;

/// What the store's events say to one connection.
#[derive(Default)]
pub(super) struct ConnectionSignals {
    pub(super) has_mail: Notify,
    pub(super) has_ended: Notify,
    /// Events are missing, so the session has to be looked up.
    pub(super) may_have_ended: AtomicBool,
}

pub(super) struct OwnIncarnation {
    pub(super) store: BalancedStore,
    pub(super) registration: RegisterResponse,
    /// By connection id. The lock is held to add, remove or signal connections.
    pub(super) connections: Mutex<HashMap<u64, Arc<ConnectionSignals>>>,
    log: File,
}

impl OwnIncarnation {
    pub(super) async fn register(name: &str, log: File) -> Result<Self> {
        let store = BalancedStore(GrpcBalancer::open_channel()?);
        let registration = store.register(name).await?;
        Ok(Self { store, registration, connections: Mutex::default(), log })
    }

    pub(super) fn log(&self, connection_id: u64, text: &str) {
        // The log only explains findings.
        let _ = writeln!(&self.log, "connection {connection_id}: {text}");
    }

    /// Fails once two thirds of the lease have passed without a renewal.
    pub(super) async fn keep_lease(&self) -> Result<Infallible> {
        let usable_part = |lease_ms| Duration::from_millis(lease_ms) * 2 / 3;
        let mut serves_until = Instant::now() + usable_part(self.registration.lease_ms);
        while Instant::now() < serves_until {
            let sent_at = Instant::now();
            if let Ok(Ok(lease_ms)) = timeout(OWN_RENEWAL_TIMEOUT, self.renew_lease()).await {
                serves_until = sent_at + usable_part(lease_ms);
            }
            sleep(OWN_RENEWAL_PAUSE).await;
        }
        bail!("the lease has ended")
    }

    /// Returns the milliseconds that the lease has left.
    async fn renew_lease(&self) -> Result<u64> {
        let RegisterResponse { gateway_id, incarnation, .. } = self.registration;
        let request = KeepAliveRequest { gateway_id, incarnation, ..Default::default() };
        let mut client = GatewayServiceClient::new(self.store.0.clone());
        let mut leases = client.keep_alive(futures::stream::iter([request])).await?.into_inner();
        Ok(leases.message().await?.context("the renewal has no answer")?.lease_ms_left)
    }

    pub(super) async fn follow_events(&self) -> Infallible {
        loop {
            // After any failure, the next stream begins with STARTED.
            let _ = self.read_event_stream().await;
            sleep(OWN_RETRY_PAUSE).await;
        }
    }

    async fn read_event_stream(&self) -> Result<()> {
        let RegisterResponse { gateway_id, incarnation, .. } = self.registration;
        let request = WatchGatewayEventsRequest { gateway_id, incarnation, shards: Vec::new() };
        let mut client = GatewayEventServiceClient::new(self.store.0.clone());
        let mut events = client.watch(request).await?.into_inner();
        while let Some(event) = events.message().await? {
            self.signal_connections(&event);
        }
        Ok(())
    }

    fn signal_connections(&self, event: &GatewayEvent) {
        let connections = self.connections.lock();
        if event.kind() == Kind::Started {
            for signals in connections.values() {
                signals.may_have_ended.store(true, Ordering::Relaxed);
                signals.has_mail.notify_one();
            }
            return;
        }
        let Some(session) = &event.session else { return };
        let Some(signals) = connections.get(&session.connection_id) else { return };
        if event.kind() == Kind::Message {
            signals.has_mail.notify_one();
        } else {
            signals.has_ended.notify_one();
        }
    }
}
