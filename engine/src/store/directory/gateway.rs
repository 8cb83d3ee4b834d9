//! A gateway of the directory: the calls that open connections.

use std::{fmt, sync::Arc, time::SystemTime};

use super::{
    Directory, checks,
    connection::{Connection, DeviceLogin},
    error::DirectoryError,
    registered_gateway::RegisteredGateway,
};
use crate::command::{DeviceId, PRIMARY_DEVICE};

/// Holds the connections of devices. It is registered until it is closed, or until all its clones and
/// connections are dropped. If its process dies, its devices count as offline: in a cluster, after the
/// lease of 10 s.
///
/// The lease is renewed in the background. If that fails for about 7 s, all connections end with
/// [`LeaseLost`](super::ConnectionEnd::LeaseLost), and the gateway registers again.
///
/// All its connections together read ahead by at most 32 MiB. What a stalled reader leaves unread is
/// dropped from memory, and fetched again.
#[derive(Clone)]
pub struct Gateway(Arc<RegisteredGateway>);

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gateway({:?})", self.name())
    }
}

impl Gateway {
    pub(super) async fn open(directory: Directory, name: &str) -> Result<Self, DirectoryError> {
        Ok(Self(Arc::new(RegisteredGateway::register(directory, name).await?)))
    }

    /// The name that was given to [`Directory::gateway`].
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.table().name()
    }

    /// False while the gateway registers again, and after it was closed. Report it to your load
    /// balancer.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.0.table().is_closed() && self.0.backend.has_lease()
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
        let device = device.into();
        let login = DeviceLogin {
            device,
            is_shared: false,
            earlier_tab: None,
            issued_at,
            push_token: None,
        };
        Connection::open(&self.0, login).await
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
        let device = device.into();
        let push_token = Some(push_token);
        let login =
            DeviceLogin { device, is_shared: false, earlier_tab: None, issued_at, push_token };
        Connection::open(&self.0, login).await
    }

    /// Like [`Self::connect`] for device 1, but beside the user's other connections, as a tab of a
    /// browser needs. Each shared connection gets what waits for device 1, and every new message. Once
    /// one has acknowledged a message, those that open later do not get it, unless device 1 has an
    /// exclusive connection.
    ///
    /// A shared connection sends and is revoked as device 1. While it lives, it counts as one of the
    /// user's 16 devices, under a random number. At that limit, the oldest one ends as
    /// [`Replaced`](super::ConnectionEnd::Replaced).
    ///
    /// The first shared connection raises an embedded store to format 11, which release 0.8.0 cannot
    /// open.
    ///
    /// # Errors
    /// Also [`DirectoryError::UserHasKeys`].
    pub async fn connect_shared(
        &self,
        user: impl AsRef<[u8]>,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        self.open_shared(user.as_ref(), None, issued_at, None).await
    }

    /// Like [`Self::connect_shared`], and stores the push token of device 1. See
    /// [`Self::connect_with_push_token`].
    pub async fn connect_shared_with_push_token(
        &self,
        user: impl AsRef<[u8]>,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        self.open_shared(user.as_ref(), None, issued_at, Some(push_token)).await
    }

    /// Like [`Self::connect_shared`], for a page that reconnects. `tab` is the number in
    /// [`Connection::device`] of its last connection, at any gateway. That connection ends as
    /// [`Replaced`](super::ConnectionEnd::Replaced) if it is still open.
    ///
    /// A tab goes on collecting messages for a minute after its connection has ended. So the new
    /// connection gets exactly what the tab has not acknowledged. If the tab is gone or unknown, or the
    /// cluster is not yet upgraded to format 11, the connection is a new tab, and
    /// [`Connection::is_resumed`] is false.
    pub async fn resume_shared(
        &self,
        user: impl AsRef<[u8]>,
        tab: u16,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        self.open_shared(user.as_ref(), Some(tab), issued_at, None).await
    }

    /// Like [`Self::resume_shared`], and stores the push token of device 1. See
    /// [`Self::connect_with_push_token`].
    pub async fn resume_shared_with_push_token(
        &self,
        user: impl AsRef<[u8]>,
        tab: u16,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        self.open_shared(user.as_ref(), Some(tab), issued_at, Some(push_token)).await
    }

    async fn open_shared(
        &self,
        user: &[u8],
        earlier_tab: Option<u16>,
        issued_at: SystemTime,
        push_token: Option<&str>,
    ) -> Result<Connection, DirectoryError> {
        let device = DeviceId::new(checks::copy_user(user)?, PRIMARY_DEVICE);
        let login = DeviceLogin { device, is_shared: true, earlier_tab, issued_at, push_token };
        Connection::open(&self.0, login).await
    }

    /// Ends all connections, also those made through clones. Their devices count as offline at once.
    /// If a cluster does not answer within 3 s, they do so when the lease has ended.
    pub async fn close(self) -> Result<(), DirectoryError> {
        self.0.directory().check_process()?;
        self.0.table().close();
        self.0.backend.deregister().await
    }
}
