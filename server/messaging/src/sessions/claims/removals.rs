//! Ends sessions, cancels claims, and removes devices and push tokens.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{
    v1::{self, ItemStatus},
    validate,
};
use switchboard_engine::{
    CommandStatus, DeviceId,
    internal::{CancelClaim, Command, ForgetPushToken, Release, Reply, Unregister},
};
use switchboard_wire::decode_device;
use tonic::Status;

use super::{Sessions, date_by_claim};
use crate::{
    batch_items::{BatchRequest as _, ItemReply, divide_by_led_shard, propose_items, status_of},
    call_marks::CallMarker,
    errors,
};

type RemovalCommand = Result<Command, ItemStatus>;

impl Sessions {
    /// Answers `SessionService.Release`.
    pub(crate) async fn release(
        &self,
        request: v1::ReleaseRequest,
        waited: Duration,
    ) -> Result<v1::ReleaseResponse, Status> {
        let commands = request.items.into_iter().map(build_release).collect();
        let statuses = self.propose_removals(commands, request.request_id, waited).await?;
        let results = statuses.into_iter().map(v1::ReleaseRequest::status_only_result).collect();
        Ok(v1::ReleaseResponse { results, ..Default::default() })
    }

    /// Answers `SessionService.Unregister`.
    pub(crate) async fn unregister(
        &self,
        request: v1::UnregisterRequest,
        waited: Duration,
    ) -> Result<v1::UnregisterResponse, Status> {
        let commands = request.items.into_iter().map(build_unregister).collect();
        let statuses = self.propose_removals(commands, request.request_id, waited).await?;
        let results = statuses.into_iter().map(v1::UnregisterRequest::status_only_result).collect();
        Ok(v1::UnregisterResponse { results, ..Default::default() })
    }

    /// Answers `ClaimService.Cancel`.
    pub(crate) async fn cancel_claims(
        &self,
        request: v1::CancelClaimRequest,
    ) -> Result<v1::CancelClaimResponse, Status> {
        // The node that the client has called may belong to another cell.
        let v1::CancelClaimRequest { items, gateway_id, incarnation } = request;
        // The sessions of an ended incarnation are hidden, and its claims are refused.
        let has_ended = self.replicas.has_ended(gateway_id, incarnation);
        let command = |item: v1::cancel_claim_request::Item| {
            validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
            if has_ended {
                return Err(ItemStatus::Ok);
            }
            let device = decode_device(item.device);
            let cancel = CancelClaim::new(device, gateway_id, incarnation, item.connection_id);
            Ok(Command::CancelClaim(cancel))
        };
        let result = |reply| v1::CancelClaimRequest::status_only_result(status_of_removal(&reply));
        let results = propose_items(&self.replicas, items, command, result).await?;
        Ok(v1::CancelClaimResponse { results, ..Default::default() })
    }

    async fn propose_removals(
        &self,
        commands: Vec<RemovalCommand>,
        request_id: Bytes,
        waited: Duration,
    ) -> Result<Vec<ItemStatus>, Status> {
        let refusals = self.protect_later_logins(&commands, waited).await?;
        let mut marker = CallMarker::new(request_id);
        let mark = |(command, refusal): (RemovalCommand, _)| {
            // The epoch of a release protects later sessions already.
            if unfenced_device(&command).is_none() {
                return command;
            }
            match refusal {
                None => Ok(marker.mark(command?)),
                Some(CommandStatus::Unavailable) => Err(ItemStatus::Unavailable),
                Some(status) => marker.answer(command?, status),
            }
        };
        let items = commands.into_iter().zip(refusals).collect();
        propose_items(&self.replicas, items, mark, |reply| status_of_removal(&reply)).await
    }

    /// Returns a refusal for each command whose device has logged in within `waited`. So a held call ends
    /// no later session.
    async fn protect_later_logins(
        &self,
        commands: &[RemovalCommand],
        waited: Duration,
    ) -> Result<Vec<Option<CommandStatus>>, Status> {
        let mut refusals = vec![None; commands.len()];
        if waited.is_zero() {
            return Ok(refusals);
        }
        let mut users = vec![&[][..]; commands.len()];
        let mut positions = Vec::new();
        for (position, command) in commands.iter().enumerate() {
            let Some(device) = unfenced_device(command) else { continue };
            users[position] = &device.user;
            positions.push(position);
            refusals[position] = Some(CommandStatus::Unavailable);
        }
        for led in divide_by_led_shard(&self.replicas, &users, &positions).await? {
            let called_at_ms = led.replica.date_now_ms().saturating_sub(waited.as_millis() as u64);
            let mut recent = self.lock_recent_claims();
            for position in led.positions {
                let Some(device) = unfenced_device(&commands[position]) else { continue };
                let shard = led.replica.shard();
                let session = shard.session(&device.user, device.device);
                let session = date_by_claim(shard, device, session);
                let is_overtaken = recent.has_login_after(device, session, called_at_ms);
                refusals[position] = is_overtaken.then_some(CommandStatus::Fenced);
            }
        }
        Ok(refusals)
    }

    /// Answers `SessionService.ForgetPushToken`.
    pub(crate) async fn forget_push_token(
        &self,
        request: v1::ForgetPushTokenRequest,
    ) -> Result<v1::ForgetPushTokenResponse, Status> {
        let mut marker = CallMarker::new(request.request_id);
        let command = |item: v1::forget_push_token_request::Item| {
            validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
            validate::push_token(&item.push_token).map_err(|fault| fault.status())?;
            let device = decode_device(item.device);
            let push_token = item.push_token.into();
            Ok(marker.mark(Command::ForgetPushToken(ForgetPushToken { device, push_token })))
        };
        let results = propose_items(&self.replicas, request.items, command, |reply| {
            v1::ForgetPushTokenRequest::status_only_result(status_of(&reply))
        });
        Ok(v1::ForgetPushTokenResponse { results: results.await?, ..Default::default() })
    }
}

fn status_of_removal(reply: &ItemReply) -> ItemStatus {
    match reply {
        Ok(Reply::Released(released)) => errors::item_status(released.status),
        Ok(Reply::Unregistered(unregistered)) => errors::item_status(unregistered.status),
        other => status_of(other),
    }
}

fn build_release(item: v1::release_request::Item) -> RemovalCommand {
    validate::release_item(&item).map_err(|fault| fault.status())?;
    Ok(Command::Release(Release { device: decode_device(item.device), epoch: item.epoch }))
}

fn build_unregister(item: v1::unregister_request::Item) -> RemovalCommand {
    validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
    Ok(Command::Unregister(Unregister { device: decode_device(item.device) }))
}

/// The device of a command that ends any session, whatever its epoch.
fn unfenced_device(command: &RemovalCommand) -> Option<&DeviceId> {
    match command {
        Ok(Command::Release(Release { device, epoch: 0 })) => Some(device),
        Ok(Command::Unregister(Unregister { device })) => Some(device),
        _ => None,
    }
}
