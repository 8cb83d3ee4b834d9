//! Public keys of devices; see `KeyService`.

use switchboard_api::v1;

use super::{Client, user_of};
use crate::{Error, core::RetryPolicy};

impl Client {
    /// Replaces the published keys of a device, or the list of its user's devices, or both. See
    /// `KeyService.Publish`.
    pub async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Error> {
        let user = user_of(request.device.as_ref());
        self.core
            .call_shard_leader(user, RetryPolicy::AfterFailure, |node| {
                let request = request.clone();
                async move { Ok(node.keys().publish(request).await?.into_inner()) }
            })
            .await
    }

    /// Returns one key for each device of a user. See `KeyService.Claim`.
    pub async fn claim_keys(
        &self,
        request: v1::ClaimKeysRequest,
    ) -> Result<v1::ClaimKeysResponse, Error> {
        self.core
            .call_shard_leader(&request.user, RetryPolicy::WhenSlow, |node| {
                let request = request.clone();
                async move { Ok(node.keys().claim(request).await?.into_inner()) }
            })
            .await
    }

    /// Returns the signed list of a user's devices. See `KeyService.Devices`.
    pub async fn devices(&self, request: v1::DevicesRequest) -> Result<v1::DevicesResponse, Error> {
        self.core
            .call_shard_leader(&request.user, RetryPolicy::WhenSlow, |node| {
                let request = request.clone();
                async move { Ok(node.keys().devices(request).await?.into_inner()) }
            })
            .await
    }

    /// Removes a device of a user. See `KeyService.Remove`.
    pub async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Error> {
        let user = user_of(request.device.as_ref());
        self.core
            .call_shard_leader(user, RetryPolicy::AfterFailure, |node| {
                let request = request.clone();
                async move { Ok(node.keys().remove(request).await?.into_inner()) }
            })
            .await
    }
}
