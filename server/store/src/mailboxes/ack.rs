//! Removes acknowledged messages, or all messages, from mailboxes whose shards this node leads.

use std::time::Duration;

use switchboard_api::{v1, validate};
use switchboard_engine::{Ack, Command, Purge, Reply};
use tonic::Status;

use crate::{
    batch_proposal::{BatchProposal, status_of},
    convert, errors,
    forwarding::batches::BatchRequest as _,
    store_node::{StoreNode, propose},
};

impl StoreNode {
    pub(crate) async fn ack(&self, request: v1::AckRequest) -> Result<v1::AckResponse, Status> {
        let command = |item: v1::ack_request::Item| {
            validate::ack_item(&item).map_err(|fault| fault.status())?;
            let v1::ack_request::Item { device, epoch, up_to_seq, seqs } = item;
            Ok(Command::Ack(Ack { device: convert::device_id(device), epoch, up_to_seq, seqs }))
        };
        let wait_max = Duration::from_millis(request.wait_ms_max.into());
        let commands = request.items.into_iter().map(command);
        let replies = BatchProposal::propose_within(self, commands, wait_max).replies().await;
        let results = replies.into_call_replies()?.into_iter().map(|reply| match reply {
            Ok(Reply::Acked(acked)) => v1::ack_response::Result {
                status: errors::item_status(acked.status).into(),
                ack_floor: acked.ack_floor,
            },
            other => v1::AckRequest::status_only_result(status_of(&other)),
        });
        Ok(v1::AckResponse { results: results.collect() })
    }

    /// Empties a mailbox.
    pub(crate) async fn purge(
        &self,
        request: v1::PurgeRequest,
    ) -> Result<v1::PurgeResponse, Status> {
        let v1::PurgeRequest { device, reason } = request;
        let device = convert::device_id(device);
        let group = self.replica_for_user(&device.user)?;
        let command = Command::Purge(Purge { device, reason: reason.clone().into() });
        let Reply::Purged(purged) = propose(&group, command).await? else {
            return Err(errors::internal("Purge has no reply".to_owned()));
        };
        errors::check_applied(purged.status)?;
        // Logged for audits, but without the user: user ids are never logged.
        tracing::warn!(reason, messages = purged.messages, bytes = purged.bytes, "mailbox purged");
        Ok(v1::PurgeResponse { messages: purged.messages, bytes: purged.bytes })
    }
}
