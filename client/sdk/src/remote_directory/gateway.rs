//! A gateway of the directory: its claims and releases. `registration_task` keeps it registered.

mod event_source;
mod registration_task;
mod session_events;

use std::sync::Arc;

use switchboard_api::{
    NO_ADDRESS, reasons,
    v1::{ItemStatus, claim_request, claim_response, register_request::Kind, release_request},
};
use switchboard_engine::{
    DirectoryError, Session,
    internal::{
        TabRefusal,
        directory_backend::{
            ClaimKind, ClaimResult, ConnectionClaim, ConnectionTable, DirectoryFuture,
            GatewayBackend,
        },
    },
};
use switchboard_wire::encode_device;
use tokio::{sync::watch, time::timeout};

use super::connector::{StoreConnector, unexpected_status};
use crate::{
    error::{self, Error, check_stored},
    registration::{Load, Registration},
    session_calls::{PendingClaim, SessionClaim},
};

/// A gateway's id and incarnation.
type Incarnation = (u32, u64);

#[derive(Clone)]
pub(super) struct RemoteGateway {
    store: Arc<StoreConnector>,
    table: Arc<ConnectionTable>,
    /// `None` without a lease. It closes when the gateway has deregistered.
    incarnation: watch::Receiver<Option<Incarnation>>,
}

impl RemoteGateway {
    /// Returns when the gateway holds its first lease.
    pub(super) async fn register(
        store: Arc<StoreConnector>,
        table: Arc<ConnectionTable>,
    ) -> Result<Self, DirectoryError> {
        let (publisher, incarnation) = watch::channel(None);
        let gateway = Self { store, table, incarnation };
        let registered = async {
            let registration = gateway.start_registration()?;
            let mut failure = registration.watch_failure();
            registration_task::start(gateway.clone(), registration, publisher);
            let core = gateway.store.client.core();
            let is_rejection = |it: &Option<Error>| it.as_ref().is_some_and(Error::is_rejected);
            tokio::select! {
                held = gateway.wait_for_lease() => return held.map(drop),
                Ok(_) = failure.wait_for(is_rejection) => {}
                () = tokio::time::sleep(core.options.deadline) => {}
            }
            Err(failure.borrow().clone().unwrap_or_else(no_lease))
        };
        gateway.store.finish_call(registered).await?;
        Ok(gateway)
    }

    fn start_registration(&self) -> Result<Registration, Error> {
        let client = &self.store.client;
        let table = self.table.clone();
        let load = move || Load { connections: table.count() as u64, load: 0.0 };
        let _entered = client.core().runtime.enter();
        Registration::start(client.clone(), self.table.name(), NO_ADDRESS, Kind::Gateway, load)
    }

    async fn wait_for_lease(&self) -> Result<Incarnation, Error> {
        let mut incarnation = self.incarnation.clone();
        let held = incarnation.wait_for(Option::is_some).await.ok().and_then(|held| *held);
        held.ok_or_else(error::runtime_ended)
    }

    async fn claim_once(
        &self,
        item: claim_request::Item,
        pending: &PendingClaim,
    ) -> Result<(Incarnation, claim_response::Result), Error> {
        let held = *self.incarnation.borrow();
        let (gateway_id, incarnation) = match held {
            Some(held) => held,
            None => {
                let deadline = self.store.client.core().options.deadline;
                timeout(deadline, self.wait_for_lease()).await.map_err(|_| no_lease())??
            }
        };
        let claimed = pending.attempt(SessionClaim { gateway_id, incarnation, item }).await?;
        // Either the leader has not applied the registration yet, or the incarnation has ended and the
        // gateway does not know it yet.
        if !claimed.is_overtaken
            && check_stored(claimed.status(), claimed.is_memory_full)? == ItemStatus::UnknownGateway
        {
            return Err(no_lease());
        }
        Ok(((gateway_id, incarnation), claimed))
    }

    /// Retries until the store answers or the incarnation ends. The store then hides the session.
    async fn release_session(mut self, session: Session) -> Result<(), DirectoryError> {
        let calls = self.store.calls_for(&session.device.user);
        let held = Some((session.gateway_id, session.incarnation));
        let device = Some(encode_device(session.device));
        let released = calls.release(release_request::Item { device, epoch: session.epoch });
        tokio::select! {
            biased;
            _ = self.incarnation.wait_for(|incarnation| *incarnation != held) => Ok(()),
            released = self.store.finish_call(released) => released.map(drop),
        }
    }
}

fn encode_claim(claim: &ConnectionClaim<'_>) -> claim_request::Item {
    let mut device = encode_device(claim.device.clone());
    let mut tab_number = 0;
    let mut resumed_tab_number = 0;
    match claim.kind {
        ClaimKind::Exclusive => {}
        ClaimKind::NewTab => tab_number = std::mem::take(&mut device.device),
        ClaimKind::ResumedTab => resumed_tab_number = std::mem::take(&mut device.device),
    }
    claim_request::Item {
        device: Some(device),
        tab_number,
        resumed_tab_number,
        connection_id: claim.connection_id,
        token_issued_at_ms: claim.issued_at_ms,
        push_token: claim.push_token.to_owned(),
        ..claim_request::Item::default()
    }
}

fn decode_tab_refusal(refusal: claim_response::TabRefusal) -> Result<ClaimResult, DirectoryError> {
    use claim_response::TabRefusal as Encoded;
    match refusal {
        Encoded::NumberTaken => Ok(ClaimResult::NoTab(TabRefusal::NumberTaken)),
        Encoded::NotResumable => Ok(ClaimResult::NoTab(TabRefusal::NotResumable)),
        Encoded::UserHasKeys => Ok(ClaimResult::NoTab(TabRefusal::UserHasKeys)),
        Encoded::TooManyDevices => Ok(ClaimResult::NoTab(TabRefusal::TooManyDevices)),
        Encoded::ClusterUpgradeNeeded | Encoded::Unspecified => {
            Err(unexpected_status(ItemStatus::Invalid))
        }
    }
}

fn no_lease() -> Error {
    error::retryable(reasons::UNKNOWN_GATEWAY, "the gateway has no lease".to_owned())
}

impl GatewayBackend for RemoteGateway {
    fn has_lease(&self) -> bool {
        self.incarnation.borrow().is_some()
    }

    fn claim(&self, claim: ConnectionClaim<'_>) -> DirectoryFuture<'_, ClaimResult> {
        let item = encode_claim(&claim);
        let ConnectionClaim { device, kind, connection_id, .. } = claim;
        Box::pin(async move {
            let pending = PendingClaim::new(self.store.calls_for(&device.user));
            let attempt = || self.claim_once(item.clone(), &pending);
            let ((gateway_id, incarnation), claimed) = if self.has_lease() {
                self.store.repeat_queued(attempt).await?
            } else {
                Box::pin(self.store.repeat(attempt)).await?
            };
            if !claimed.push_token_error.is_empty() {
                tracing::warn!(reason = claimed.push_token_error, "a push token was not stored");
            }
            match claimed.status() {
                ItemStatus::Ok => Ok(ClaimResult::Claimed(Session {
                    device: device.clone(),
                    gateway_id,
                    incarnation,
                    connection_id,
                    epoch: claimed.epoch,
                    // The answer lacks the time, and a connection does not show it.
                    connected_at_ms: 0,
                })),
                ItemStatus::Fenced => Ok(ClaimResult::Revoked),
                // A node of release 0.8.0 gives no reason.
                ItemStatus::Invalid if kind == ClaimKind::ResumedTab => {
                    Ok(ClaimResult::NoTab(TabRefusal::NotResumable))
                }
                ItemStatus::Invalid if kind == ClaimKind::NewTab => {
                    decode_tab_refusal(claimed.tab_refusal())
                }
                ItemStatus::Invalid => Ok(ClaimResult::TooManyDevices),
                _ if claimed.is_overtaken => Err(DirectoryError::Unavailable {
                    message: "the device has connected again while this login waited".to_owned(),
                }),
                status => Err(unexpected_status(status)),
            }
        })
    }

    fn release(&self, session: Session) -> DirectoryFuture<'static, ()> {
        let release = self.store.spawn(self.clone().release_session(session));
        Box::pin(async move { release.await.map_err(|_| DirectoryError::Closed)? })
    }

    fn deregister(&self) -> DirectoryFuture<'_, ()> {
        let mut incarnation = self.incarnation.clone();
        Box::pin(async move {
            while incarnation.changed().await.is_ok() {}
            Ok(())
        })
    }
}
