//! Serves requests for devices' public keys. Runs on the leader of the user's shard.

mod device_lists;

use std::{collections::BTreeMap, convert::identity, sync::Arc};

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    limits::{KEYS_LOW, ONE_TIME_KEYS_MAX},
    signed_list::ListRequest,
    v1::{self, DeviceKeys, DeviceRef, ItemStatus, claim_keys_response},
    validate,
};
use switchboard_engine::{
    ClaimKey, ClaimedKey, Command, DeviceId, KeyClaimReply, PublishKeys, Reply,
};
use switchboard_node::{Replicas, check_owner};
use switchboard_wire::decode_device;
use tonic::Status;

use crate::{
    access::AccessLists,
    errors::{self, fail_if_retryable},
    limits,
    proposals::{ItemReply, propose_for_status, propose_items, status_of},
    sessions::{notices::GatewayNotices, revocations::Revocations},
};

/// The public keys and signed device lists of users whose shards this node leads.
pub(crate) struct KeyDirectory {
    replicas: Arc<Replicas>,
    notices: Arc<GatewayNotices>,
    revocations: Arc<Revocations>,
    access: Arc<AccessLists>,
}

impl KeyDirectory {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        notices: &Arc<GatewayNotices>,
        revocations: &Arc<Revocations>,
        access: &Arc<AccessLists>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            notices: notices.clone(),
            revocations: revocations.clone(),
            access: access.clone(),
        })
    }

    pub(crate) async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Status> {
        let device = decode_device(request.device);
        let user = device.user.clone();
        let mut status = ItemStatus::Ok;
        if let Some(keys) = request.keys {
            let one_time_keys = u16::try_from(keys.one_time_keys.len()).unwrap_or(u16::MAX);
            let command = PublishKeys { device, one_time_keys, keys: keys.encode_to_vec().into() };
            status = propose_for_status(&self.replicas, Command::PublishKeys(command)).await?;
        }
        if status == ItemStatus::Ok
            && let Some(list) = request.device_list
        {
            let change = ListRequest::Publish { forbids_reset: request.forbids_reset };
            status = self.replace_device_list(user.clone(), list, change).await?;
        }
        self.name_listed_devices(user).await?;
        Ok(v1::PublishKeysResponse { status: status.into() })
    }

    pub(crate) async fn claim_keys(
        &self,
        request: v1::ClaimKeysRequest,
    ) -> Result<v1::ClaimKeysResponse, Status> {
        let claimer = decode_device(request.claimer);
        let request_id = validate::message_id(&request.request_id).unwrap_or_default();
        let device = |number: u32| {
            let user = request.user.clone();
            decode_device(Some(DeviceRef { user, device: number }))
        };
        let mut results = BTreeMap::new();
        let mut devices = request.devices;
        devices.sort_unstable();
        devices.dedup();
        if !self.access.may_reach(&request.user, &claimer.user).await? {
            // A sender who is kept out gets fallback keys, as if the one-time keys were used up.
            for number in devices.drain(..) {
                let keys = self.read_published_keys(device(number)).await?;
                let key = keys.map(|(_, keys)| Bytes::copy_from_slice(&keys.fallback_key));
                results.insert(number, (ItemStatus::Ok, key.unwrap_or_default()));
            }
        }
        for _ in 0..limits::KEY_CLAIM_ATTEMPTS_MAX {
            let command = |number: &u32| {
                let device = device(*number);
                let claimer = claimer.clone();
                Ok(Command::ClaimKey(ClaimKey { device, claimer, request_id }))
            };
            let items = devices.iter().collect();
            let replies = propose_items(&self.replicas, items, command, identity).await?;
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
                return Ok(Some((fail_if_retryable(errors::item_status(status))?, Bytes::new())));
            }
            other => return Ok(Some((fail_if_retryable(status_of(&other))?, Bytes::new()))),
        };
        let ClaimedKey { published_at, one_time_key, one_time_keys_left, is_new } = claimed;
        if is_new && one_time_keys_left == KEYS_LOW {
            self.notices.notify_keys_low(&device, one_time_keys_left);
        }
        let published = self.read_published_keys(device).await?;
        let Some((_, keys)) = published.filter(|(at, _)| *at == published_at) else {
            return Ok(None);
        };
        let one_time_key =
            one_time_key.and_then(|number| keys.one_time_keys.get(usize::from(number)));
        // The key is copied, because a reference into a memory-mapped file would keep the file
        // mapped.
        let key = Bytes::copy_from_slice(one_time_key.unwrap_or(&keys.fallback_key));
        Ok(Some((ItemStatus::Ok, key)))
    }

    /// Returns the position at which the keys were published, and the keys.
    async fn read_published_keys(
        &self,
        device: DeviceId,
    ) -> Result<Option<(u64, DeviceKeys)>, Status> {
        let group = self.replicas.replica_for_user(&device.user)?;
        let shard = group.shard().clone();
        let user = device.user.clone();
        // Keys may have to be read from the disk, which blocks.
        let read = tokio::task::spawn_blocking(move || shard.published_keys(&device));
        let published = match read.await {
            Ok(Ok(published)) => published,
            Ok(Err(error)) => return Err(errors::unreadable_message(&group, &error)),
            Err(error) => return Err(errors::internal(format!("the read task ended: {error}"))),
        };
        let Some(published) = published else { return check_owner(&group, &user).map(|()| None) };
        let keys = DeviceKeys::decode(published.keys)
            .map_err(|error| errors::internal(format!("published keys are unreadable: {error}")))?;
        Ok(Some((published.published_at, keys)))
    }
}

fn is_ok(status: switchboard_engine::CommandStatus) -> bool {
    status == switchboard_engine::CommandStatus::Ok
}

const _: () = assert!(ONE_TIME_KEYS_MAX == switchboard_engine::limits::ONE_TIME_KEYS_MAX);
