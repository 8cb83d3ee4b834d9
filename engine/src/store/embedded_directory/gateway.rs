//! A gateway of an embedded store: its claims and releases.

use std::sync::Arc;

use bytes::Bytes;

use super::{EmbeddedDirectory, INCARNATION};
use crate::{
    CancelClaim, Claim, ClaimWithToken, Command, CommandStatus, Reply, Session,
    limits::EMBEDDED_GATEWAY_ID,
    store::{
        StoreError,
        directory::backend::{
            ClaimResult, ConnectionClaim, ConnectionTable, DirectoryFuture, GatewayBackend,
        },
        refused_error,
    },
};

pub(super) struct EmbeddedGateway {
    pub(super) directory: Arc<EmbeddedDirectory>,
    pub(super) table: Arc<ConnectionTable>,
}

/// Cancels the claim of a tab whose caller has not waited for the answer. The session of a device may
/// stay, because it is hidden and the next claim replaces it. But a tab would keep its messages.
struct UnansweredTab<'a> {
    directory: &'a EmbeddedDirectory,
    cancellation: Option<CancelClaim>,
}

impl Drop for UnansweredTab<'_> {
    fn drop(&mut self) {
        if let Some(cancellation) = self.cancellation.take() {
            drop(self.directory.submit(vec![Command::CancelClaim(cancellation)]));
        }
    }
}

impl GatewayBackend for EmbeddedGateway {
    fn has_lease(&self) -> bool {
        true
    }

    fn claim(&self, claim: ConnectionClaim<'_>) -> DirectoryFuture<'_, ClaimResult> {
        let ConnectionClaim { device, is_shared, connection_id, issued_at_ms, push_token } = claim;
        let claim = Claim {
            device: device.clone(),
            gateway_id: EMBEDDED_GATEWAY_ID,
            incarnation: INCARNATION,
            connection_id,
            push_token: Bytes::copy_from_slice(push_token.as_bytes()),
        };
        let login = ClaimWithToken { claim, token_issued_at_ms: issued_at_ms };
        let command =
            if is_shared { Command::ClaimShared(login) } else { Command::ClaimWithToken(login) };
        Box::pin(async move {
            let cancellation = is_shared.then(|| {
                CancelClaim::new(device.clone(), EMBEDDED_GATEWAY_ID, INCARNATION, connection_id)
            });
            let mut unanswered = UnansweredTab { directory: &self.directory, cancellation };
            let reply = self.directory.submit(vec![command]).await;
            unanswered.cancellation = None;
            let claimed = match reply? {
                Reply::Claimed(claimed) => claimed,
                Reply::TabRefused(refusal) => return Ok(ClaimResult::NoTab(refusal)),
                reply => return Err(refused_error(&reply).into()),
            };
            match claimed.status {
                CommandStatus::Ok => Ok(ClaimResult::Claimed(Session {
                    device,
                    gateway_id: EMBEDDED_GATEWAY_ID,
                    incarnation: INCARNATION,
                    connection_id,
                    epoch: claimed.epoch,
                    connected_at_ms: claimed.connected_at_ms,
                })),
                CommandStatus::Fenced => Ok(ClaimResult::Revoked),
                CommandStatus::Invalid => Ok(ClaimResult::TooManyDevices),
                status => Err(StoreError::Refused { status }.into()),
            }
        })
    }

    fn release(&self, session: Session) -> DirectoryFuture<'static, ()> {
        self.directory.release_all([session])
    }

    fn note_disconnect(&self, user: &[u8]) {
        self.directory.listeners.mark_user(user);
    }

    fn deregister(&self) -> DirectoryFuture<'_, ()> {
        self.directory.listeners.mark_all_users();
        self.directory.release_all(self.table.list().iter().filter_map(|signal| signal.session()))
    }
}
