//! Answers the requests of a device about public keys, its access list, reports and files. The
//! store has the data; the gateway only makes sure that a device acts for its own user, within the
//! user's limits.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{
        Error, FileResponse, KeyRequest, KeyResponse, error::Code, file_request::Operation,
        key_request::Request, key_response::Response, server_frame::Frame,
    },
    limits::ACCESS_USERS_MAX,
    v1::{ChangeAccessRequest, DeviceRef, ItemStatus, SubmitReportRequest},
    validate,
};
use switchboard_process::tasks::spawn;
use switchboard_sdk::{Error as StoreError, Lane};
use switchboard_transport::new_request_id;
use tokio::sync::OwnedSemaphorePermit;

use super::ConnectionTask;
use crate::{
    cell_health::CellDirectory as _,
    clock::now,
    connection::ConversationInput,
    files::FileRequestError,
    gateway::Gateway,
    limits::{BUDGET_PAUSE_MAX, CUT_OFF_RETRY_AFTER},
    user_limits::Demand,
};

/// The retry delay for a device when no slot for a key request is free.
const KEY_REQUEST_RETRY_AFTER: Duration = Duration::from_millis(250);

impl ConnectionTask {
    /// Answers a key request in a background task.
    pub(super) fn answer_key_request(&mut self, request: KeyRequest) {
        let KeyRequest { id, request, first_epoch } = request;
        let Some(request) = request else {
            let error =
                build_error(Code::Invalid, "unknown kind of request about keys", Duration::ZERO);
            return self.handle().send_input(build_response_input(id, Response::Error(error)));
        };
        let handle = self.handle().clone();
        let lane = self.gateway().store.client().lane_of(find_subject(&request, handle.user()));
        if self.gateway().cells.is_cut_off(lane) {
            return handle.send_input(build_response_input(id, build_cut_off_response()));
        }
        let permit = match self.admit_key_request(&request, lane) {
            Ok(permit) => permit,
            Err(pause) => {
                let message = "too many requests: repeat this one later";
                let error = build_error(Code::RateLimited, message, pause);
                return handle.send_input(build_response_input(id, Response::Error(error)));
            }
        };
        let gateway = self.gateway().clone();
        let may_reset = self.registration.may_reset;
        let is_backlog =
            handle.is_busy() && lane == Lane::HOME && !matches!(request, Request::File(_));
        let request_id = derive_request_id(first_epoch, id);
        spawn(async move {
            let _turn = if is_backlog {
                Some(gateway.store.busy_key_requests.acquire().await)
            } else {
                None
            };
            let response = tokio::select! {
                response = ask_store(&gateway, handle.device_ref(), may_reset, request, request_id) => response,
                () = gateway.cells.wait_until_cut_off(lane) => Ok(build_cut_off_response()),
            };
            drop(permit);
            gateway.user_limits.end_key_request(handle.user(), lane, now());
            let response =
                response.unwrap_or_else(|error| response_from_store_error(&gateway, &error));
            handle.send_input(build_response_input(id, response));
        });
    }

    /// Takes a request slot of the gateway and one of the user, and spends the request's demand. On
    /// failure, returns how long the device has to wait.
    fn admit_key_request(
        &self,
        request: &Request,
        lane: Lane,
    ) -> Result<OwnedSemaphorePermit, Duration> {
        let store = &self.gateway().store;
        let limits = &self.gateway().user_limits;
        let user = self.handle().user();
        let device = self.handle().user_and_device();
        let now = now();
        let files = &self.gateway().files;
        let is_file = matches!(request, Request::File(_));
        let (permit, is_busy) = if is_file {
            (files.acquire_permit(lane), files.is_busy(lane))
        } else {
            (store.acquire_key_request_permit(lane), store.is_busy_with_key_requests(lane))
        };
        let permit = permit.ok_or(KEY_REQUEST_RETRY_AFTER)?;
        if !limits.begin_key_request(user, lane, is_busy, now) {
            return Err(KEY_REQUEST_RETRY_AFTER);
        }
        let demand = Demand::of_request(user, request);
        if is_file && demand.is_empty() {
            // File chunks do not count against the device's send rate. The read throttle counts
            // them instead.
            return Ok(permit);
        }
        let Some(pause) = limits.admit(device, &demand, now) else {
            return Ok(permit);
        };
        limits.end_key_request(user, lane, now);
        Err(pause)
    }
}

/// An id that stays the same when the device repeats its request, also at another gateway. No two
/// connections of a user have the same epoch.
fn derive_request_id(first_epoch: u64, id: u64) -> Bytes {
    if first_epoch == 0 {
        return new_request_id();
    }
    [first_epoch.to_le_bytes(), id.to_le_bytes()].concat().into()
}

/// The user whose shard answers the request.
fn find_subject<'a>(request: &'a Request, requester: &'a [u8]) -> &'a [u8] {
    match request {
        Request::Claim(claim) => &claim.user,
        Request::Devices(devices) => &devices.user,
        Request::File(file) if file.operation() == Operation::Read && !file.is_backup => {
            &file.owner
        }
        _ => requester,
    }
}

fn build_cut_off_response() -> Response {
    let message = "the servers of this user cannot be reached";
    Response::Error(build_error(Code::Unavailable, message, CUT_OFF_RETRY_AFTER))
}

fn build_response_input(id: u64, response: Response) -> ConversationInput<'static> {
    let response = KeyResponse { id, response: Some(response) };
    ConversationInput::FrameForDevice(Box::new(Frame::KeyResponse(response)))
}

/// Passes a request to the store. A device may act only for its own user, so that user replaces the
/// requester named in the request.
async fn ask_store(
    gateway: &Gateway,
    device: DeviceRef,
    may_reset: bool,
    request: Request,
    request_id: Bytes,
) -> Result<Response, StoreError> {
    let client = gateway.store.client();
    Ok(match request {
        Request::Publish(mut request) => {
            request.device = Some(device);
            request.forbids_reset = !may_reset;
            request.request_id = request_id;
            Response::Publish(client.publish_keys(request).await?)
        }
        Request::Claim(mut request) => {
            request.claimer = Some(device);
            Response::Claim(client.claim_keys(request).await?)
        }
        Request::Devices(request) => {
            let user = request.user.clone();
            let mut response = client.devices(request).await?;
            if user != device.user {
                response.unlisted_devices.clear();
                response.removed_devices.clear();
                if response.device_list.is_none() {
                    gateway.reports.report_wait_for_keys(device, user);
                }
            }
            Response::Devices(response)
        }
        Request::Remove(mut request) => {
            let removed = request.device.unwrap_or_default().device;
            request.device = Some(DeviceRef { device: removed, ..device });
            request.request_id = request_id;
            Response::Remove(client.remove_device(request).await?)
        }
        Request::ChangeAccess(mut item) => {
            item.user = device.user;
            item.is_from_device = true;
            validate::access_change(&item)?;
            let change = ChangeAccessRequest { items: vec![item], request_id };
            match client.change_access(change).await?.pop() {
                Some(result) if result.status() == ItemStatus::Ok => Response::ChangeAccess(result),
                result => build_refusal(gateway, result.map(|it| it.status())),
            }
        }
        Request::File(request) => Box::pin(gateway.files.answer(device.user, request))
            .await
            .map_or_else(|error| response_from_file_error(gateway, error), Response::File),
        Request::GetAccess(mut request) => {
            request.user = device.user;
            Response::GetAccess(client.get_access(request).await?)
        }
        Request::Report(mut report) => {
            report.reporter = device.user;
            let submission = SubmitReportRequest { report: Some(report), request_id };
            match client.submit_report(submission).await? {
                response if response.status() == ItemStatus::Ok => Response::Report(response),
                response => build_refusal(gateway, Some(response.status())),
            }
        }
    })
}

/// Explains why the store has not taken a change of the access list, or a report.
fn build_refusal(gateway: &Gateway, status: Option<ItemStatus>) -> Response {
    Response::Error(match status {
        Some(ItemStatus::TooLarge) => {
            let message = format!("the list is full with {ACCESS_USERS_MAX} users: remove some");
            build_error(Code::TooLarge, &message, Duration::ZERO)
        }
        Some(ItemStatus::MailboxFull) => {
            let message = "too many of your reports have not been handled: repeat this one later";
            build_error(Code::RateLimited, message, BUDGET_PAUSE_MAX)
        }
        _ => build_error(Code::Unavailable, "the store did not answer", store_retry_after(gateway)),
    })
}

fn response_from_file_error(gateway: &Gateway, error: FileRequestError) -> Response {
    match error {
        FileRequestError::Refused(outcome) => {
            Response::File(FileResponse { outcome: outcome.into(), ..<_>::default() })
        }
        FileRequestError::Invalid(_) => {
            Response::Error(build_error(Code::Invalid, &error.to_string(), Duration::ZERO))
        }
        FileRequestError::Store(error) => response_from_store_error(gateway, &error),
        FileRequestError::NoStorage | FileRequestError::NotShared { .. } => {
            Response::Error(build_error(Code::Internal, &error.to_string(), Duration::ZERO))
        }
        FileRequestError::SharingUnknown => {
            let retry_after = Duration::from_secs(1);
            Response::Error(build_error(Code::Unavailable, &error.to_string(), retry_after))
        }
        FileRequestError::Chunks(_) => {
            tracing::warn!(%error, "the storage of `attachments` has failed");
            let code = if error.is_lasting() { Code::Internal } else { Code::Unavailable };
            Response::Error(build_error(
                code,
                "the storage of files has failed",
                Duration::from_secs(2),
            ))
        }
    }
}

/// The retry delay after the store has not answered. With several cells it is shorter, because the
/// usual cause is the brief pause of a moving shard.
fn store_retry_after(gateway: &Gateway) -> Duration {
    if gateway.store.client().has_other_cells() {
        KEY_REQUEST_RETRY_AFTER
    } else {
        Duration::from_secs(1)
    }
}

fn response_from_store_error(gateway: &Gateway, failure: &StoreError) -> Response {
    let (code, retry_after) = match failure {
        StoreError::Rejected { .. } => (Code::Invalid, Duration::ZERO),
        _ => (Code::Unavailable, store_retry_after(gateway)),
    };
    Response::Error(build_error(code, &failure.to_string(), retry_after))
}

fn build_error(code: Code, message: &str, retry_after: Duration) -> Error {
    Error {
        code: code.into(),
        message: message.to_owned(),
        retry_after_ms: u64::try_from(retry_after.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX),
        ..Error::default()
    }
}
