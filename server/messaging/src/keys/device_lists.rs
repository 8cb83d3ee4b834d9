//! Serves requests about a user's signed list of devices. Runs on the leader of the user's shard.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use bytes::Bytes;
use switchboard_api::{
    signed_list::{ListRequest, SignedList, check_change},
    v1::{self, DeviceRef, ItemStatus},
};
use switchboard_engine::{
    Clock as _, Command, DeviceId, FormatFeature, SetDeviceList, SetListedDevices, Shard,
    SystemClock, Unregister,
};
use switchboard_wire::decode_device;
use tonic::Status;

use super::KeyDirectory;
use crate::{errors, limits, proposals::propose_for_status};

impl KeyDirectory {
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
    pub(super) async fn replace_device_list(
        &self,
        user: Bytes,
        list: v1::DeviceList,
        request: ListRequest,
    ) -> Result<ItemStatus, Status> {
        let current = self.replicas.read_on_leader(&user, |shard| shard.device_list(&user)).await?;
        let (current_version, current) = current.unzip();
        if current_version == Some(list.version) && current.as_ref() == Some(&list.signed) {
            // Anybody can read the current list, so it does not authorize a removal.
            let is_removal = matches!(request, ListRequest::Remove(_));
            return Ok(if is_removal { ItemStatus::Fenced } else { ItemStatus::Ok });
        }
        if current_version.unwrap_or(0) != list.previous_version {
            return Ok(ItemStatus::Fenced);
        }
        let now_ms = SystemClock::new().unix_ms();
        check_change(&user, current.as_deref(), &list, request, now_ms, is_authentic)
            .map_err(|error| errors::list_refused(&error))?;
        let v1::DeviceList { version, signed: list, previous_version } = list;
        let command = SetDeviceList { user, previous_version, version, list };
        propose_for_status(&self.replicas, Command::SetDeviceList(command)).await
    }

    /// Records in the shard which devices the user's signed list contains, if that is not recorded
    /// yet. For a list from an earlier format, this happens when one of its devices publishes keys.
    pub(super) async fn name_listed_devices(&self, user: Bytes) -> Result<(), Status> {
        let shard = self.replicas.replica_for_user(&user)?.shard().clone();
        let is_due =
            shard.supports(FormatFeature::ListedDevices) && shard.listed_devices(&user).is_none();
        if is_due
            && let Some((version, signed)) = shard.device_list(&user)
            && let Some(devices) = listed_devices(&signed)
        {
            let command = SetListedDevices::new(user, version, devices);
            propose_for_status(&self.replicas, Command::SetListedDevices(command)).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Status> {
        let DeviceRef { user, device: number } = request.device.clone().unwrap_or_default();
        let list = request.device_list.unwrap_or_default();
        let mut status =
            self.replace_device_list(user.clone(), list, ListRequest::Remove(number)).await?;
        if status == ItemStatus::Ok {
            self.name_listed_devices(user.clone()).await?;
            // The device's sessions end before the device is removed, so that no gateway still
            // serves it. The list comes first, so a stolen device leaves it even if this step
            // fails.
            let revoked =
                v1::RevokeRequest { devices: vec![self.choose_revocation(user.clone(), number)?] };
            let results = self.revocations.revoke(revoked).await?.results;
            status = results.first().map_or(ItemStatus::Unavailable, |result| result.status());
        }
        if status == ItemStatus::Ok {
            let device = decode_device(request.device);
            let would_lose_list = |shard: &Shard| would_lose_list(shard, &device);
            if self.replicas.read_on_leader(&user, would_lose_list).await? {
                return Err(errors::removal_awaits_keys());
            }
            status = propose_for_status(&self.replicas, Command::Unregister(Unregister { device }))
                .await?;
        }
        Ok(v1::RemoveDeviceResponse { status: errors::fail_if_retryable(status)?.into() })
    }

    /// Chooses what to revoke when a user removes a device: that device, or all devices of the
    /// user. A shard holds a limited number of revocations, and some are reserved for operators.
    fn choose_revocation(&self, user: Bytes, device: u32) -> Result<DeviceRef, Status> {
        let shard = self.replicas.replica_for_user(&user)?.shard().clone();
        let own = shard.revocation_count_of(&user);
        let all = shard.revocation_count();
        match own {
            0 if all >= limits::REVOCATIONS_BY_USERS_MAX => Err(errors::no_room_for_revocation()),
            // A revocation for all devices replaces the user's others, so it needs no room.
            1.. if own >= limits::REVOCATIONS_PER_USER_MAX || all >= limits::REVOCATIONS_SCARCE => {
                Ok(DeviceRef { user, device: 0 })
            }
            _ => Ok(DeviceRef { user, device }),
        }
    }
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
