//! The calls on users: revocations, keys, access lists and reports.

use bytes::Bytes;
use switchboard_api::v1::{
    self, DeviceRef, change_access_response, charge_request, charge_response, check_access_request,
    check_access_response, erase_response,
    methods::{AccessService, KeyService, ReportService, UserService},
    revoke_response,
};
use switchboard_transport::new_request_id;

use super::Client;
use crate::{
    batch::user_of,
    error::Error,
    retries::RetryPolicy::{AfterFailure, IfNotExecuted, WhenSlow},
};

/// The logins, devices and public keys of users; see `UserService` and `KeyService`.
impl Client {
    /// Revokes all login tokens issued to these devices so far, and ends the devices' connections.
    /// Device 0 stands for all devices of a user. See `UserService.Revoke`.
    ///
    /// ```no_run
    /// use switchboard_api::v1::{DeviceRef, ItemStatus};
    /// # async fn revoke(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// let everywhere = DeviceRef { user: "alice".into(), device: 0 };
    /// let results = client.revoke(vec![everywhere]).await?;
    /// assert_eq!(results[0].status(), ItemStatus::Ok, "no gateway serves alice any more");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn revoke(
        &self,
        devices: Vec<DeviceRef>,
    ) -> Result<Vec<revoke_response::Result>, Error> {
        self.revoke_with_id(devices, new_request_id()).await
    }

    pub(crate) async fn revoke_with_id(
        &self,
        devices: Vec<DeviceRef>,
        request_id: Bytes,
    ) -> Result<Vec<revoke_response::Result>, Error> {
        self.core
            .call_by_node(
                UserService::Revoke,
                AfterFailure,
                devices,
                |device| user_of(Some(device)),
                |devices| v1::RevokeRequest { devices, request_id: request_id.clone() },
            )
            .await
    }

    /// Removes all stored data of users, and revokes their login tokens. See `UserService.Erase`.
    pub async fn erase(&self, users: Vec<Bytes>) -> Result<Vec<erase_response::Result>, Error> {
        self.erase_with_id(users, new_request_id()).await
    }

    pub(crate) async fn erase_with_id(
        &self,
        users: Vec<Bytes>,
        request_id: Bytes,
    ) -> Result<Vec<erase_response::Result>, Error> {
        self.core
            .call_by_node(
                UserService::Erase,
                AfterFailure,
                users,
                |user| user,
                |users| v1::EraseRequest { users, request_id: request_id.clone() },
            )
            .await
    }

    /// Replaces the published keys of a device, or the list of its user's devices, or both. See
    /// `KeyService.Publish`.
    pub async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Error> {
        let request = v1::PublishKeysRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(KeyService::Publish, AfterFailure, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }

    /// Returns one key for each device of a user. See `KeyService.Claim`.
    pub async fn claim_keys(
        &self,
        request: v1::ClaimKeysRequest,
    ) -> Result<v1::ClaimKeysResponse, Error> {
        self.core
            .call_shard_leader(KeyService::Claim, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Returns the signed list of a user's devices. See `KeyService.Devices`.
    pub async fn devices(&self, request: v1::DevicesRequest) -> Result<v1::DevicesResponse, Error> {
        self.core
            .call_shard_leader(KeyService::Devices, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Removes a device of a user. See `KeyService.Remove`.
    pub async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Error> {
        let request = v1::RemoveDeviceRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(KeyService::Remove, AfterFailure, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }
}

/// Access lists, budgets and reports; see `AccessService` and `ReportService`.
impl Client {
    /// Changes the access lists and settings of users. See `AccessService.Change`.
    ///
    /// Set `request_id` only if you repeat the call yourself.
    pub async fn change_access(
        &self,
        request: v1::ChangeAccessRequest,
    ) -> Result<Vec<change_access_response::Result>, Error> {
        let request_id = or_new(request.request_id);
        self.core
            .call_by_node(
                AccessService::Change,
                AfterFailure,
                request.items,
                |item| &item.user,
                |items| v1::ChangeAccessRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Returns a user's settings and a page of the list. See `AccessService.Get`.
    pub async fn get_access(
        &self,
        request: v1::GetAccessRequest,
    ) -> Result<v1::GetAccessResponse, Error> {
        self.core
            .call_shard_leader(AccessService::Get, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Says whether senders may reach users. See `AccessService.Check`.
    pub async fn check_access(
        &self,
        items: Vec<check_access_request::Item>,
    ) -> Result<Vec<check_access_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Check,
                WhenSlow,
                items,
                |item| &item.user,
                |items| v1::CheckAccessRequest { items },
            )
            .await
    }

    /// Charges the budgets of users, at most once. See `AccessService.Charge`.
    pub async fn charge(
        &self,
        items: Vec<charge_request::Item>,
    ) -> Result<Vec<charge_response::Result>, Error> {
        // Ordinary messages cause charges. A charge is never repeated, so it needs no mark.
        self.core
            .call_by_node(
                AccessService::Charge,
                IfNotExecuted,
                items,
                |item| &item.user,
                |items| v1::ChargeRequest { items, request_id: Bytes::new() },
            )
            .await
    }

    /// Checks and stores a report. See `ReportService.Submit`.
    ///
    /// Set `request_id` only if you repeat the call yourself.
    pub async fn submit_report(
        &self,
        request: v1::SubmitReportRequest,
    ) -> Result<v1::SubmitReportResponse, Error> {
        let request = v1::SubmitReportRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(ReportService::Submit, WhenSlow, request, |request| {
                request.report.as_ref().map_or(&[], |it| &it.reporter)
            })
            .await
    }

    /// Returns a page of the reports of one shard. See `ReportService.List`.
    pub async fn list_reports(
        &self,
        request: v1::ListReportsRequest,
    ) -> Result<v1::ListReportsResponse, Error> {
        self.core.call_any_node(ReportService::List, WhenSlow, request).await
    }

    /// Removes a report that has been handled. See `ReportService.Remove`.
    pub async fn remove_report(
        &self,
        request: v1::RemoveReportRequest,
    ) -> Result<v1::RemoveReportResponse, Error> {
        let request = v1::RemoveReportRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(ReportService::Remove, WhenSlow, request, |request| {
                &request.reporter
            })
            .await
    }
}

/// The caller's `request_id`, or else a new one.
fn or_new(request_id: Bytes) -> Bytes {
    if request_id.is_empty() { new_request_id() } else { request_id }
}
