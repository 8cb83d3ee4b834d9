//! Calls with which operators manage users; see `UserService`.

use bytes::Bytes;
use switchboard_api::v1::{self, DeviceRef, erase_response, revoke_response};

use super::{Client, user_of};
use crate::{Error, batch::call_by_node_with, core::RetryPolicy};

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
        call_by_node_with(
            &self.core,
            RetryPolicy::AfterFailure,
            devices,
            |device| user_of(Some(device)),
            |node, devices| async move {
                let request = v1::RevokeRequest { devices };
                Ok(node.users().revoke(request).await?.into_inner().results)
            },
            |status| revoke_response::Result { status: status.into(), ..Default::default() },
        )
        .await
    }

    /// Removes all stored data of users, and revokes their login tokens. See `UserService.Erase`.
    pub async fn erase(&self, users: Vec<Bytes>) -> Result<Vec<erase_response::Result>, Error> {
        call_by_node_with(
            &self.core,
            RetryPolicy::AfterFailure,
            users,
            |user| user,
            |node, users| async move {
                let request = v1::EraseRequest { users };
                Ok(node.users().erase(request).await?.into_inner().results)
            },
            |status| erase_response::Result { status: status.into(), ..Default::default() },
        )
        .await
    }
}
