//! Lists and removes the devices of a user.

use bytes::Bytes;
use switchboard_api::v1::{
    DeviceRef, ItemStatus, LocateRequest, Read, StatRequest,
    methods::{MailboxService, SessionService},
    stat_request, unregister_request,
};
use switchboard_engine::{DeviceId, DirectoryError, directory::DeviceStatus};
use switchboard_wire::{decode_device, encode_device};

use super::connector::{StoreConnector, take_only_result, unexpected_status};
use crate::{Client, Error, core::RetryPolicy::WhenSlow, error::check_answered};

/// Makes one attempt: finds the numbers of the devices, and then asks for their mailboxes.
pub(super) async fn list(client: &Client, user: &Bytes) -> Result<Vec<DeviceStatus>, Error> {
    let mut request = StatRequest { items: Vec::new(), asks_leader: true };
    let mut devices = Vec::new();
    for number in find_numbers(client, user).await? {
        let device = Some(DeviceRef { user: user.clone(), device: number });
        devices.push(decode_device(device.clone()));
        request.items.push(stat_request::Item { device, with_push_token: true });
    }
    let response =
        client.core().call_shard_leader(MailboxService::Stat, WhenSlow, request, user_of);
    let mut statuses = Vec::new();
    for (device, stat) in devices.into_iter().zip(response.await?.results) {
        check_answered(stat.status())?;
        statuses.push(DeviceStatus::new(device, stat.connected, stat.last_seen_ms, stat.messages));
    }
    Ok(statuses)
}

fn user_of(request: &StatRequest) -> &[u8] {
    let device = request.items.first().and_then(|item| item.device.as_ref());
    device.map_or(&[], |device| &device.user)
}

async fn find_numbers(client: &Client, user: &Bytes) -> Result<Vec<u32>, Error> {
    let request =
        LocateRequest { users: vec![user.clone()], read: Read::Lease.into(), packed: false };
    let response =
        client
            .core()
            .call_shard_leader(SessionService::Locate, WhenSlow, request, |it| &it.users[0]);
    let located = take_only_result(response.await?.results)?;
    check_answered(located.status())?;
    Ok(located.devices)
}

pub(super) async fn unregister(
    store: &StoreConnector,
    device: DeviceId,
) -> Result<(), DirectoryError> {
    let item = unregister_request::Item { device: Some(encode_device(device)) };
    let attempt = || async {
        let results = store.client.unregister(vec![item.clone()]).await?;
        check_answered(take_only_result(results)?.status())
    };
    match store.repeat(attempt).await? {
        ItemStatus::Ok => Ok(()),
        ItemStatus::Fenced => {
            let message = "the device may have logged in again meanwhile".to_owned();
            Err(DirectoryError::Unavailable { message })
        }
        status => Err(unexpected_status(status)),
    }
}
