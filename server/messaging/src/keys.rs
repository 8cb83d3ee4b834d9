//! Serves requests for the public keys of devices, and for a user's signed list of devices. Runs on
//! the leader of the user's shard.

use std::{collections::BTreeMap, convert::identity, sync::Arc};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    limits::{KEYS_LOW, ONE_TIME_KEYS_MAX},
    signed_list::{ListRequest, SignedList, check_change},
    v1::{self, DeviceKeys, DeviceRef, ItemStatus, claim_keys_response},
    validate,
};
use switchboard_engine::{
    ALL_DEVICES, Clock as _, CommandStatus, DeviceId, SystemClock,
    internal::{
        ClaimKey, ClaimedKey, Command, KeyClaimReply, PublishKeys, Reply, Revoke, SetDeviceList,
        SetListedDevices, Shard, Unregister,
    },
};
use switchboard_node::{Replicas, check_owner};
use switchboard_wire::decode_device;
use tonic::Status;

use crate::{
    access::AccessLists,
    batch_items::{ItemReply, propose_for_status, propose_items, status_of},
    call_marks::CallMarker,
    errors::{self, fail_if_retryable},
    limits,
    sessions::{notices::GatewayNotices, revocations::Revocations},
};

const _: () = assert!(ONE_TIME_KEYS_MAX == switchboard_engine::internal::limits::ONE_TIME_KEYS_MAX);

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
        let mut marker = CallMarker::new(request.request_id);
        let mut status = ItemStatus::Ok;
        if let Some(keys) = request.keys {
            let one_time_keys = u16::try_from(keys.one_time_keys.len()).unwrap_or(u16::MAX);
            let command = PublishKeys { device, one_time_keys, keys: keys.encode_to_vec().into() };
            let command = marker.mark(Command::PublishKeys(command));
            status = propose_for_status(&self.replicas, Ok(command)).await?;
        }
        if status == ItemStatus::Ok
            && let Some(list) = request.device_list
        {
            let change = ListRequest::Publish { forbids_reset: request.forbids_reset };
            status = self.replace_device_list(user.clone(), list, change, &mut marker).await?;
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
        let user = device.user.clone();
        let read = group.shard().read_keys_for_client(device).await;
        let published = read.map_err(|error| errors::unreadable_message(&group, &error))?;
        let Some(published) = published else { return check_owner(&group, &user).map(|()| None) };
        let keys = DeviceKeys::decode(published.keys)
            .map_err(|error| errors::internal(format!("published keys are unreadable: {error}")))?;
        Ok(Some((published.published_at, keys)))
    }

    pub(crate) async fn read_device_list(
        &self,
        request: v1::DevicesRequest,
    ) -> Result<v1::DevicesResponse, Status> {
        let user = &request.user;
        let read = |shard: &Shard| {
            (shard.device_list(user), shard.locate(user).devices, shard.removed_devices(user))
        };
        let (list, registered, removed) = self.replicas.read_on_leader(user, read).await?;
        let Some((version, signed)) = list else { return Ok(v1::DevicesResponse::default()) };
        let unlisted = listed_devices(&signed).into_iter().flat_map(|listed| {
            registered.iter().filter(move |it| !listed.contains(it)).map(|it| u32::from(*it))
        });
        let unlisted_devices = unlisted.collect();
        let device_list = Some(v1::DeviceList { version, signed, previous_version: 0 });
        let removed_devices = removed.into_iter().map(u32::from).collect();
        Ok(v1::DevicesResponse { device_list, unlisted_devices, removed_devices })
    }

    /// Replaces a user's list if the change is authentic. The shard compares `previous_version`
    /// again, so it replaces only the list that was checked here.
    async fn replace_device_list(
        &self,
        user: Bytes,
        list: v1::DeviceList,
        request: ListRequest,
        marker: &mut CallMarker,
    ) -> Result<ItemStatus, Status> {
        let answer = self.check_list_change(&user, &list, request).await?;
        let v1::DeviceList { version, signed: list, previous_version } = list;
        let change =
            Command::SetDeviceList(SetDeviceList { user, previous_version, version, list });
        let command = match answer {
            Some(status) => marker.answer(change, status),
            None => Ok(marker.mark(change)),
        };
        propose_for_status(&self.replicas, command).await
    }

    /// Returns the answer if the current list has to stay, and `None` if `list` may replace it.
    async fn check_list_change(
        &self,
        user: &Bytes,
        list: &v1::DeviceList,
        request: ListRequest,
    ) -> Result<Option<CommandStatus>, Status> {
        let current = self.replicas.read_on_leader(user, |shard| shard.device_list(user)).await?;
        let (current_version, current) = current.unzip();
        if current_version == Some(list.version) && current.as_ref() == Some(&list.signed) {
            // Anybody can read the current list, so it does not authorize a removal.
            let is_removal = matches!(request, ListRequest::Remove(_));
            return Ok(Some(if is_removal { CommandStatus::Fenced } else { CommandStatus::Ok }));
        }
        if current_version.unwrap_or(0) != list.previous_version {
            return Ok(Some(CommandStatus::Fenced));
        }
        let now_ms = SystemClock::new().unix_ms();
        check_change(user, current.as_deref(), list, request, now_ms, is_authentic)
            .map_err(|error| errors::list_refused(&error))?;
        Ok(None)
    }

    /// Records in the shard which devices the user's signed list contains, if that is not recorded
    /// yet. For a list from an earlier format, this happens when one of its devices publishes keys.
    async fn name_listed_devices(&self, user: Bytes) -> Result<(), Status> {
        let shard = self.replicas.replica_for_user(&user)?.shard().clone();
        if shard.listed_devices(&user).is_none()
            && let Some((version, signed)) = shard.device_list(&user)
            && let Some(devices) = listed_devices(&signed)
        {
            let command = SetListedDevices::new(user, version, devices);
            propose_for_status(&self.replicas, Ok(Command::SetListedDevices(command))).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Status> {
        let device = decode_device(request.device);
        let user = device.user.clone();
        let scoped_id = scope_to_removal(&request.request_id, &device);
        let mut marker = CallMarker::new(scoped_id);
        let list = request.device_list.unwrap_or_default();
        let change = ListRequest::Remove(device.device.into());
        let mut status = self.replace_device_list(user.clone(), list, change, &mut marker).await?;
        if status == ItemStatus::Ok {
            self.name_listed_devices(user).await?;
            // The device's sessions end before the device is removed, so that no gateway still
            // serves it. The list comes first, so a stolen device leaves it even if this step
            // fails.
            status = self.revoke_removed_device(&device, &mut marker).await?;
        }
        if status == ItemStatus::Ok {
            status = self.unregister_removed_device(device, &mut marker).await?;
        }
        Ok(v1::RemoveDeviceResponse { status: errors::fail_if_retryable(status)?.into() })
    }

    async fn revoke_removed_device(
        &self,
        device: &DeviceId,
        marker: &mut CallMarker,
    ) -> Result<ItemStatus, Status> {
        let shard = self.replicas.replica_for_user(&device.user)?.shard().clone();
        let own = Command::Revoke(Revoke { device: device.clone() });
        let command = match choose_revocation(&shard, device) {
            Some(device) => {
                Ok(marker.substitute(&own, Command::RevokeRemovedDevice(Revoke { device })))
            }
            None => marker.answer(own, CommandStatus::TooLarge),
        };
        let results = self.revocations.propose_revocations(vec![command]).await?;
        match results.first().map_or(ItemStatus::Unavailable, |result| result.status()) {
            ItemStatus::TooLarge => Err(errors::no_room_for_revocation()),
            status => Ok(status),
        }
    }

    async fn unregister_removed_device(
        &self,
        device: DeviceId,
        marker: &mut CallMarker,
    ) -> Result<ItemStatus, Status> {
        let read = |shard: &Shard| would_lose_list(shard, &device);
        let has_to_wait = self.replicas.read_on_leader(&device.user, read).await?;
        let unregister = Command::Unregister(Unregister { device });
        let command = if has_to_wait {
            // The caller then reads the list again, and makes a new call.
            let answered = marker.answer(unregister, CommandStatus::Fenced);
            answered.map_err(|_| errors::removal_awaits_keys())?
        } else {
            marker.mark(unregister)
        };
        propose_for_status(&self.replicas, Ok(command)).await
    }
}

/// Chooses what to revoke when a user removes a device: that device, or all devices of the user. A shard
/// holds a limited number of such removals, because any user can cause them. `None` if it has no room.
fn choose_revocation(shard: &Shard, device: &DeviceId) -> Option<DeviceId> {
    let own = shard.removal_count_of(&device.user);
    let all = shard.removal_count();
    match own {
        0 if all >= limits::REMOVALS_MAX => None,
        // A revocation for all devices replaces the user's others, so it needs no room.
        1.. if own >= limits::REMOVALS_PER_USER_MAX || all >= limits::REMOVALS_SCARCE => {
            Some(DeviceId::new(device.user.clone(), ALL_DEVICES))
        }
        _ => Some(device.clone()),
    }
}

/// The mark of a list authorizes the later steps of a removal. So it must not be found by a call that
/// has the same id, but publishes that list or removes another device.
fn scope_to_removal(request_id: &[u8], removed: &DeviceId) -> Bytes {
    if request_id.is_empty() {
        return Bytes::new();
    }
    [request_id, &removed.device.to_le_bytes()].concat().into()
}

fn is_ok(status: CommandStatus) -> bool {
    status == CommandStatus::Ok
}

/// True if removing `removed` has to wait for the keys of a device that was just linked.
///
/// A shard drops the list of a user who has no device with keys. No contact could then write to the
/// user.
fn would_lose_list(shard: &Shard, removed: &DeviceId) -> bool {
    let listed = shard.listed_devices(&removed.user).unwrap_or_default();
    let mut has_listed_device = false;
    for number in shard.locate(&removed.user).devices {
        if number == removed.device {
            continue;
        }
        let device = DeviceId::new(removed.user.clone(), number);
        let has_keys = shard.mailbox_history(&device).is_some();
        if has_keys {
            return false;
        }
        has_listed_device |= listed.contains(&number) && shard.last_seen_ms(&device) > 0;
    }
    has_listed_device
}

/// The device numbers in a signed list; `None` if the list has an unknown format.
fn listed_devices(signed: &[u8]) -> Option<Vec<u16>> {
    SignedList::parse(signed).map(|(_, content)| content.numbers().collect())
}

fn is_authentic(list: &SignedList) -> bool {
    let key = UnparsedPublicKey::new(&ED25519, &list.user_key);
    key.verify(&list.signed_bytes(), &list.signature).is_ok()
}
