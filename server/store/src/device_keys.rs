//! Serves requests for devices' public keys. Runs on the leader of the user's shard.

use std::{collections::BTreeMap, convert::identity};

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    limits::{KEYS_LOW, ONE_TIME_KEYS_MAX},
    v1::{self, DeviceKeys, DeviceRef, ItemStatus, claim_keys_response},
    validate,
};
use switchboard_engine::{
    ClaimKey, ClaimedKey, Command, DeviceId, FORMAT_DEVICE_KEYS, KeyClaimReply, PublishKeys,
    PublishedKeys, Reply, SetDeviceList, Unregister,
};
use tonic::Status;

use crate::{
    batch_proposal::{ItemReply, propose_items, status_of},
    convert, errors, limits,
    sessions::notify_keys_low,
    store_node::StoreNode,
};

impl StoreNode {
    /// Fails if the cluster's format predates the public-key commands. Older releases may still
    /// read the log then, and would not understand these commands.
    pub(crate) fn check_format_supports_keys(&self) -> Result<(), Status> {
        if self.active_format() >= FORMAT_DEVICE_KEYS {
            return Ok(());
        }
        Err(errors::format_too_old("publishing keys of devices", FORMAT_DEVICE_KEYS))
    }

    pub(crate) async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Status> {
        let device = convert::device_id(request.device);
        let user = device.user.clone();
        let keys = request.keys.map(|keys| {
            let one_time_keys = u16::try_from(keys.one_time_keys.len()).unwrap_or(u16::MAX);
            let keys = keys.encode_to_vec().into();
            Command::PublishKeys(PublishKeys { device, one_time_keys, keys })
        });
        let list = request.device_list.map(|list| build_device_list_command(user, list));
        let commands = keys.into_iter().chain(list).collect();
        let replies = propose_items(self, commands, Ok, identity).await?;
        let status = replies.iter().map(status_of).find(|status| *status != ItemStatus::Ok);
        let status = fail_if_retryable(status.unwrap_or(ItemStatus::Ok))?;
        Ok(v1::PublishKeysResponse { status: status.into() })
    }

    pub(crate) async fn claim_keys(
        &self,
        request: v1::ClaimKeysRequest,
    ) -> Result<v1::ClaimKeysResponse, Status> {
        let claimer = convert::device_id(request.claimer);
        let request_id = validate::message_id(&request.request_id).unwrap_or_default();
        let device = |number: u32| {
            let user = request.user.clone();
            convert::device_id(Some(DeviceRef { user, device: number }))
        };
        let mut results = BTreeMap::new();
        let mut devices = request.devices;
        devices.sort_unstable();
        devices.dedup();
        for _ in 0..limits::KEY_CLAIM_ATTEMPTS_MAX {
            let command = |number: &u32| {
                let (device, claimer) = (device(*number), claimer.clone());
                Ok(Command::ClaimKey(ClaimKey { device, claimer, request_id }))
            };
            let items = devices.iter().collect();
            let replies = propose_items(self, items, command, identity).await?;
            let mut replaced = Vec::new();
            for (number, reply) in devices.iter().zip(replies) {
                match self.read_claimed_key(device(*number), reply).await? {
                    Some(result) => drop(results.insert(*number, result)),
                    None => replaced.push(*number),
                }
            }
            devices = replaced;
            if devices.is_empty() {
                break;
            }
        }
        if !devices.is_empty() {
            fail_if_retryable(ItemStatus::Unavailable)?;
        }
        let result = |(device, (status, key)): (u32, (ItemStatus, Bytes))| {
            claim_keys_response::Result { device, status: status.into(), key }
        };
        Ok(v1::ClaimKeysResponse { results: results.into_iter().map(result).collect() })
    }

    /// Reads the key that `reply` assigned to the caller. Returns `None` if the device has
    /// published new keys since; the caller must then claim again.
    async fn read_claimed_key(
        &self,
        device: DeviceId,
        reply: ItemReply,
    ) -> Result<Option<(ItemStatus, Bytes)>, Status> {
        let claimed = match reply {
            Ok(Reply::KeyClaimed(KeyClaimReply { status, key: Some(key) })) if is_ok(status) => key,
            Ok(Reply::KeyClaimed(KeyClaimReply { status, key: _ })) => {
                return Ok(Some((errors::item_status(status), Bytes::new())));
            }
            other => return Ok(Some((fail_if_retryable(status_of(&other))?, Bytes::new()))),
        };
        let ClaimedKey { published_at, one_time_key, one_time_keys_left, is_new } = claimed;
        if is_new && one_time_keys_left == KEYS_LOW {
            notify_keys_low(self, &device, one_time_keys_left);
        }
        let shard = self.replica_for_user(&device.user)?.shard().clone();
        // Keys may have to be read from the disk, which blocks.
        let read = tokio::task::spawn_blocking(move || shard.published_keys(&device));
        let published = match read.await {
            Ok(Ok(published)) => published,
            Ok(Err(error)) => return Err(errors::unreadable_message(&error)),
            Err(error) => return Err(errors::internal(format!("the read task ended: {error}"))),
        };
        let current = published.filter(|published| published.published_at == published_at);
        let Some(PublishedKeys { keys, .. }) = current else { return Ok(None) };
        let keys = DeviceKeys::decode(keys)
            .map_err(|error| errors::internal(format!("published keys are unreadable: {error}")))?;
        let one_time_key =
            one_time_key.and_then(|number| keys.one_time_keys.get(usize::from(number)));
        // The key is copied, because a reference into a memory-mapped file would keep the file
        // mapped.
        let key = Bytes::copy_from_slice(one_time_key.unwrap_or(&keys.fallback_key));
        Ok(Some((ItemStatus::Ok, key)))
    }

    pub(crate) async fn read_device_list(
        &self,
        request: v1::DevicesRequest,
    ) -> Result<v1::DevicesResponse, Status> {
        let group = self.replica_for_user(&request.user)?;
        let barrier = group.barrier(switchboard_raft::Consistency::Lease).await;
        barrier.map_err(|error| errors::from_barrier_error(&error))?;
        let list = group.shard().device_list(&request.user);
        let message = |(version, signed)| v1::DeviceList { version, signed, previous_version: 0 };
        let device_list = list.map(message);
        Ok(v1::DevicesResponse { device_list })
    }

    pub(crate) async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Status> {
        let device = convert::device_id(request.device.clone());
        let list = request.device_list.unwrap_or_default();
        let command = vec![build_device_list_command(device.user.clone(), list)];
        let replies = propose_items(self, command, Ok, |reply| status_of(&reply)).await?;
        let mut status = replies.first().copied().unwrap_or(ItemStatus::Unavailable);
        if status == ItemStatus::Ok {
            // The device's sessions end before the device is removed, so that no gateway still
            // serves it.
            let revoked = v1::RevokeRequest { devices: request.device.into_iter().collect() };
            let results = self.revoke(revoked).await?.results;
            status = results.first().map_or(ItemStatus::Unavailable, |result| result.status());
        }
        if status == ItemStatus::Ok {
            let command = vec![Command::Unregister(Unregister { device })];
            let replies = propose_items(self, command, Ok, |reply| match reply {
                Ok(Reply::Unregistered(removed)) => errors::item_status(removed.status),
                other => status_of(&other),
            });
            status = replies.await?.first().copied().unwrap_or(ItemStatus::Unavailable);
        }
        Ok(v1::RemoveDeviceResponse { status: fail_if_retryable(status)?.into() })
    }
}

/// Turns a retryable item status into an error for the whole call. A retry gets the same keys.
fn fail_if_retryable(status: ItemStatus) -> Result<ItemStatus, Status> {
    match status {
        ItemStatus::Unavailable | ItemStatus::Overloaded => {
            Err(Status::unavailable("the store cannot answer a request about keys: repeat it"))
        }
        status => Ok(status),
    }
}

fn is_ok(status: switchboard_engine::CommandStatus) -> bool {
    status == switchboard_engine::CommandStatus::Ok
}

fn build_device_list_command(user: Bytes, list: v1::DeviceList) -> Command {
    let v1::DeviceList { version, signed: list, previous_version } = list;
    Command::SetDeviceList(SetDeviceList { user, previous_version, version, list })
}

const _: () = assert!(ONE_TIME_KEYS_MAX == switchboard_engine::limits::ONE_TIME_KEYS_MAX);
