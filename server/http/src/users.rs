//! `/v1/users/{user}` describes a user, revokes their logins, or erases a device or all their data.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use switchboard_api::{
    shard_of,
    v1::{self, DeviceRef, ItemStatus, stat_request, unregister_request},
    validate,
};
use switchboard_messaging::{BatchRequest, Messaging};
use switchboard_node::{Destination::UserLeader, HoldRule};
use switchboard_process::grpc::Patience;
use switchboard_transport::new_request_id;

use crate::{
    ApiResult, HttpApi, limits,
    problem::ProblemDetails,
    request::{ApiRequest, insert_user, with_whole_numbers},
};

/// Lists the devices of a user: whether each is connected, when it was last seen, and how many
/// messages wait for it.
pub(crate) async fn describe(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let user = request.user()?;
    let users = std::slice::from_ref(&user);
    let located = api.store.locator.locate_users(users, v1::Read::Lease, PATIENCE).await;
    let located = located.into_iter().next().unwrap_or_default();
    if located.status() != ItemStatus::Ok {
        return Err(ProblemDetails::from_item_status(located.status()));
    }
    let item = |device: &u32| stat_request::Item {
        device: Some(DeviceRef { user: user.clone(), device: *device }),
        with_push_token: true,
    };
    let items = located.devices.iter().map(item).collect();
    let request = v1::StatRequest { items, asks_leader: true };
    let mailboxes = api.store.answer_by_leaders(request, PATIENCE).await?.results;
    let list = read_device_list(&api.store, &user).await?;
    let mut devices = Vec::with_capacity(mailboxes.len());
    for (device, mailbox) in located.devices.iter().zip(&mailboxes) {
        if mailbox.status() != ItemStatus::Ok {
            return Err(ProblemDetails::from_item_status(mailbox.status()));
        }
        let seen = (mailbox.last_seen_ms > 0).then_some(mailbox.last_seen_ms);
        let is_of_device = |session: &&v1::SessionInfo| {
            session.device.as_ref().is_some_and(|own| own.device == *device)
        };
        let session = located.sessions.iter().find(is_of_device);
        let mut described = json!({
            "device": device,
            "connected": mailbox.connected,
            "last_seen_ms": seen,
            "messages": mailbox.messages,
            "gateway": session.and_then(|session| gateway_name(&api.store, session)),
        });
        if list.device_list.is_some() {
            described["linked"] = (!list.unlisted_devices.contains(device)).into();
        }
        devices.push(described);
    }
    let mut object = Map::new();
    insert_user(&mut object, &user);
    let connected = mailboxes.iter().any(|mailbox| mailbox.connected);
    let messages: u64 = mailboxes.iter().map(|mailbox| mailbox.messages).sum();
    let shard = api.store.replicas.shard_count().map(|count| shard_of(&user, count));
    object.insert("shard".to_owned(), shard.into());
    object.insert("connected".to_owned(), connected.into());
    object.insert("messages".to_owned(), messages.into());
    object.insert("devices".to_owned(), devices.into());
    Ok(Value::Object(object))
}

pub(crate) async fn read_device_list(
    store: &Messaging,
    user: &bytes::Bytes,
) -> Result<v1::DevicesResponse, tonic::Status> {
    let request = v1::DevicesRequest { user: user.clone() };
    store.forwarder.hold(UserLeader(user), request, HoldRule::REPEAT, PATIENCE, store).await
}

fn gateway_name(store: &Messaging, session: &v1::SessionInfo) -> Option<String> {
    store
        .replicas
        .read_meta(|meta| meta.gateway(session.gateway_id).map(|gateway| gateway.name.clone()))
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RevokeUser {
    #[serde(default, deserialize_with = "with_whole_numbers")]
    device: Option<u32>,
}

/// Revokes the current login tokens of a user or of one of their devices, and closes the
/// connections that used these tokens.
pub(crate) async fn revoke(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let RevokeUser { device } =
        if request.has_body() { request.json()? } else { RevokeUser::default() };
    let to_revoke = DeviceRef { user: request.user()?, device: device.unwrap_or(0) };
    if device.is_some() {
        validate::device("device", Some(&to_revoke))
            .map_err(|fault| ProblemDetails::invalid(&fault))?;
    }
    revoke_logins(&api, to_revoke).await
}

/// Logs a device out, and removes it with its messages, keys and push token.
pub(crate) async fn remove_device(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let device = request.device()?;
    let revoked = revoke_logins(&api, device.clone()).await?;
    let items = vec![unregister_request::Item { device: Some(device) }];
    let request = v1::UnregisterRequest { items, request_id: new_request_id() };
    match ask_leader(&api.store, request).await?.status() {
        ItemStatus::Ok => Ok(revoked),
        status => Err(ProblemDetails::from_item_status(status)),
    }
}

async fn revoke_logins(api: &HttpApi, to_revoke: DeviceRef) -> ApiResult {
    let request = v1::RevokeRequest { devices: vec![to_revoke], request_id: new_request_id() };
    let result = ask_leader(&api.store, request).await?;
    match result.status() {
        ItemStatus::Ok => Ok(json!({
            "sessions": result.sessions,
            "revoked_at_ms": result.revoked_at_ms,
        })),
        // The revocation was applied.
        ItemStatus::Unavailable if result.revoked_at_ms > 0 => {
            Err(ProblemDetails::still_connected())
        }
        status => Err(ProblemDetails::from_item_status(status)),
    }
}

/// Removes all stored data of a user.
pub(crate) async fn erase(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let user = request.user()?;
    let request = v1::EraseRequest { users: vec![user], request_id: new_request_id() };
    let result = ask_leader(&api.store, request).await?;
    match result.status() {
        ItemStatus::Ok => Ok(json!({ "devices": result.devices, "messages": result.messages })),
        // The user was erased.
        ItemStatus::Unavailable if result.devices > 0 => Err(ProblemDetails::still_connected()),
        status => Err(ProblemDetails::from_item_status(status)),
    }
}

/// How long a request waits for a leader.
pub(crate) const PATIENCE: Patience = Patience::up_to(limits::API_HOLD_MAX);

/// Has the only item of a request answered by the leader of its user's shard. The request is repeated, so
/// it needs a `request_id`.
pub(crate) async fn ask_leader<R: BatchRequest>(
    store: &Messaging,
    request: R,
) -> Result<R::ItemResult, ProblemDetails> {
    let response = store.repeat_until_answered(request, PATIENCE).await?;
    Ok(R::into_results(response).into_iter().next().unwrap_or_default())
}
