//! Ends sessions, and removes devices and push tokens.

use std::time::Duration;

use switchboard_api::{
    v1::{self, ItemStatus},
    validate,
};
use switchboard_engine::{
    Command, DeviceId, ForgetPushToken, FormatFeature, Release, Reply, Unregister,
};
use switchboard_wire::decode_device;
use tonic::Status;

use super::Sessions;
use crate::{
    batch_items::{BatchRequest as _, divide_by_led_shard, propose_items, status_of},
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
        let statuses = self.propose_removals(commands, waited).await?;
        let results = statuses.into_iter().map(v1::ReleaseRequest::status_only_result).collect();
        Ok(v1::ReleaseResponse { results })
    }

    /// Answers `SessionService.Unregister`.
    pub(crate) async fn unregister(
        &self,
        request: v1::UnregisterRequest,
        waited: Duration,
    ) -> Result<v1::UnregisterResponse, Status> {
        let commands = request.items.into_iter().map(build_unregister).collect();
        let statuses = self.propose_removals(commands, waited).await?;
        let results = statuses.into_iter().map(v1::UnregisterRequest::status_only_result).collect();
        Ok(v1::UnregisterResponse { results })
    }

    async fn propose_removals(
        &self,
        mut commands: Vec<RemovalCommand>,
        waited: Duration,
    ) -> Result<Vec<ItemStatus>, Status> {
        if !waited.is_zero() {
            self.protect_later_logins(&mut commands, waited).await?;
        }
        let status = |reply| match reply {
            Ok(Reply::Released(released)) => errors::item_status(released.status),
            Ok(Reply::Unregistered(unregistered)) => errors::item_status(unregistered.status),
            other => status_of(&other),
        };
        propose_items(&self.replicas, commands, |command| command, status).await
    }

    /// Refuses the commands whose devices have logged in within `waited`. So a held call ends no later
    /// session.
    async fn protect_later_logins(
        &self,
        commands: &mut [RemovalCommand],
        waited: Duration,
    ) -> Result<(), Status> {
        let mut users = vec![&[][..]; commands.len()];
        let mut positions = Vec::new();
        let mut refusals = vec![None; commands.len()];
        for (position, command) in commands.iter().enumerate() {
            let Some(device) = unfenced_device(command) else { continue };
            users[position] = &device.user;
            positions.push(position);
            refusals[position] = Some(ItemStatus::Unavailable);
        }
        for led in divide_by_led_shard(&self.replicas, &users, &positions).await? {
            let called_at_ms = led.replica.date_now_ms().saturating_sub(waited.as_millis() as u64);
            let mut recent = self.lock_recent_claims();
            for position in led.positions {
                let Some(device) = unfenced_device(&commands[position]) else { continue };
                let session = led.replica.shard().session(&device.user, device.device);
                let is_overtaken = recent.has_login_after(device, session, called_at_ms);
                refusals[position] = is_overtaken.then_some(ItemStatus::Fenced);
            }
        }
        for (command, refusal) in commands.iter_mut().zip(refusals) {
            if let Some(status) = refusal {
                *command = Err(status);
            }
        }
        Ok(())
    }

    /// Answers `SessionService.ForgetPushToken`.
    pub(crate) async fn forget_push_token(
        &self,
        request: v1::ForgetPushTokenRequest,
    ) -> Result<v1::ForgetPushTokenResponse, Status> {
        let is_possible = self.replicas.supports(FormatFeature::PushTokens);
        let command = |item: v1::forget_push_token_request::Item| {
            validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
            validate::push_token(&item.push_token).map_err(|fault| fault.status())?;
            if !is_possible {
                return Err(ItemStatus::Unavailable);
            }
            let device = decode_device(item.device);
            let push_token = item.push_token.into();
            Ok(Command::ForgetPushToken(ForgetPushToken { device, push_token }))
        };
        let results = propose_items(&self.replicas, request.items, command, |reply| {
            v1::ForgetPushTokenRequest::status_only_result(status_of(&reply))
        });
        Ok(v1::ForgetPushTokenResponse { results: results.await? })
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
