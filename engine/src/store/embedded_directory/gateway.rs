//! A gateway of an embedded store: its claims and releases.

use std::sync::Arc;

use bytes::Bytes;

use super::{CallStyle, EmbeddedDirectory, INCARNATION, build_release};
use crate::{
    command::{
        CancelClaim, Claim, ClaimWithToken, Command, CommandStatus, DeviceId, Reply, ResumeTab,
        Session,
    },
    limits::EMBEDDED_GATEWAY_ID,
    store::{
        StoreError,
        directory::backend::{
            ClaimKind, ClaimResult, ConnectionClaim, ConnectionTable, DirectoryFuture,
            GatewayBackend,
        },
        refused_error,
    },
};

pub(super) struct EmbeddedGateway {
    pub(super) directory: Arc<EmbeddedDirectory>,
    pub(super) table: Arc<ConnectionTable>,
}

/// Takes a claim back if its caller has not waited for the answer. A snapshot would show its session,
/// and a tab would keep its messages.
struct UnansweredClaim<'a> {
    directory: &'a EmbeddedDirectory,
    device: &'a DeviceId,
    connection_id: u64,
    is_shared: bool,
    is_answered: bool,
}

impl Drop for UnansweredClaim<'_> {
    fn drop(&mut self) {
        if self.is_answered || self.directory.owner.is_forked() {
            return;
        }
        let device = self.device.clone();
        if self.is_shared {
            let cancel =
                CancelClaim::new(device, EMBEDDED_GATEWAY_ID, INCARNATION, self.connection_id);
            drop(self.directory.submit_as(CallStyle::Async, vec![Command::CancelClaim(cancel)]));
        } else {
            // A cancellation would raise the store to format 10.
            self.directory.listeners.note_abandoned_claim(device, self.connection_id);
        }
    }
}

impl GatewayBackend for EmbeddedGateway {
    fn has_lease(&self) -> bool {
        true
    }

    fn claim(&self, claim: ConnectionClaim<'_>) -> DirectoryFuture<'_, ClaimResult> {
        let ConnectionClaim { device, kind, connection_id, issued_at_ms, push_token } = claim;
        let claim = Claim {
            device: device.clone(),
            gateway_id: EMBEDDED_GATEWAY_ID,
            incarnation: INCARNATION,
            connection_id,
            push_token: Bytes::copy_from_slice(push_token.as_bytes()),
        };
        let login = ClaimWithToken { claim, token_issued_at_ms: issued_at_ms };
        let command = match kind {
            ClaimKind::Exclusive => Command::ClaimWithToken(login),
            ClaimKind::NewTab => Command::ClaimShared(login),
            ClaimKind::ResumedTab => Command::ResumeTab(ResumeTab { login, has_user_token: false }),
        };
        Box::pin(async move {
            self.directory.listeners.add_connection(&self.table, connection_id);
            let mut unanswered = UnansweredClaim {
                directory: &self.directory,
                device: &device,
                connection_id,
                is_shared: kind != ClaimKind::Exclusive,
                is_answered: false,
            };
            let reply = self.directory.submit(vec![command]).await;
            unanswered.is_answered = true;
            drop(unanswered);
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
        // Dropping a connection waits for no sync, also if the connection is a blocking one.
        let released = self.directory.submit_as(CallStyle::Async, vec![build_release(session)]);
        Box::pin(async move { released.await.map(drop) })
    }

    fn release_and_wait(&self, session: Session) -> DirectoryFuture<'static, ()> {
        self.directory.release_all([session])
    }

    fn note_disconnect(&self, connection_id: u64, user: &[u8]) {
        self.directory.listeners.remove_connection(connection_id);
        self.directory.listeners.mark_user(user);
    }

    fn deregister(&self) -> DirectoryFuture<'_, ()> {
        self.directory.listeners.mark_all_users();
        self.directory.release_all(self.table.list().iter().filter_map(|signal| signal.session()))
    }
}
