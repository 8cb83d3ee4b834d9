//! The logins, devices and public keys of users; see `UserService` and `KeyService`.

use bytes::Bytes;
use switchboard_api::v1::{
    self, DeviceRef, erase_response,
    methods::{KeyService, UserService},
    revoke_response,
};

use super::{Client, user_of};
use crate::{
    Error,
    core::RetryPolicy::{AfterFailure, WhenSlow},
};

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
        self.core
            .call_by_node(
                UserService::Revoke,
                AfterFailure,
                devices,
                |device| user_of(Some(device)),
                |devices| v1::RevokeRequest { devices },
            )
            .await
    }

    /// Removes all stored data of users, and revokes their login tokens. See `UserService.Erase`.
    pub async fn erase(&self, users: Vec<Bytes>) -> Result<Vec<erase_response::Result>, Error> {
        self.core
            .call_by_node(
                UserService::Erase,
                AfterFailure,
                users,
                |user| user,
                |users| v1::EraseRequest { users },
            )
            .await
    }

    /// Replaces the published keys of a device, or the list of its user's devices, or both. See
    /// `KeyService.Publish`.
    pub async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Error> {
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
        self.core
            .call_shard_leader(KeyService::Remove, AfterFailure, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }
}
