//! A process that holds the connections of devices.

use std::{fmt, sync::Arc, time::SystemTime};

use super::{
    Directory, checks,
    connection::{Connection, OpenTable, RegisteredGateway},
    error::DirectoryError,
};
use crate::DeviceId;

/// Holds the connections of devices. It is registered until it is closed, or until all its clones and
/// connections are dropped. If its process dies, its devices count as offline: in a cluster, after the
/// lease of 10 s.
///
/// The lease is renewed in the background. If that fails for about 7 s, all connections end with
/// [`LeaseLost`](super::ConnectionEnd::LeaseLost), and the gateway registers again.
#[derive(Clone)]
pub struct Gateway(Arc<RegisteredGateway>);

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gateway({:?})", self.name())
    }
}

impl Gateway {
    pub(super) async fn open(directory: Directory, name: &str) -> Result<Self, DirectoryError> {
        directory.check_process()?;
        let open = OpenTable { table: directory.backend.gateways().add(name)?, directory };
        let backend = open.directory.backend.clone().register(open.table.clone()).await?;
        Ok(Self(Arc::new(RegisteredGateway { backend, open })))
    }

    /// The name that was given to [`Directory::gateway`].
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.open.table.name()
    }

    /// False while the gateway registers again, and after it was closed. Report it to your load
    /// balancer.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.0.open.table.is_closed() && self.0.backend.has_lease()
    }

    /// Records that a device, such as `("alice", 1)`, is connected here, and ends its older connection
    /// at any gateway. The caller has checked the device's login.
    ///
    /// `issued_at` is the time at which that login was issued, such as the `iat` of a token. With the
    /// present time in its place, no revocation would keep the device out.
    ///
    /// # Errors
    /// [`DirectoryError::LoginRevoked`], or [`DirectoryError::InvalidLoginTime`] after 30 days.
    pub async fn connect(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        Connection::open(&self.0, device.into(), issued_at, "").await
    }

    /// Like [`Self::connect`], and stores the token with which a cluster's chat processes wake the
    /// device while it is offline. An empty token removes the stored one; `connect` keeps it.
    ///
    /// # Errors
    /// Also [`DirectoryError::InvalidPushToken`].
    pub async fn connect_with_push_token(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        let push_token = checks::convert_push_token(push_token)?;
        Connection::open(&self.0, device.into(), issued_at, push_token).await
    }

    /// Ends all connections, also those made through clones. Their devices count as offline at once.
    /// If a cluster does not answer within 3 s, they do so when the lease has ended.
    pub async fn close(self) -> Result<(), DirectoryError> {
        self.0.open.directory.check_process()?;
        self.0.open.table.close();
        self.0.backend.deregister().await
    }
}
