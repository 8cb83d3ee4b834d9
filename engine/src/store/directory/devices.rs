//! How calls name devices, and what they report of a device.

use std::{fmt, sync::Arc, time::SystemTime};

use bytes::Bytes;

use super::message::to_system_time;
use crate::{ALL_DEVICES, DeviceId, Session};

/// All devices of a user, as in `"bob"`, or one of them, as in `("bob", 2)`.
#[derive(Clone, PartialEq, Eq)]
pub struct Devices(DeviceId);

impl Devices {
    /// The user's name.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        &self.0.user
    }

    /// The number of the device. `None` for all devices.
    #[must_use]
    pub fn number(&self) -> Option<u16> {
        Some(self.0.device).filter(|number| *number != ALL_DEVICES)
    }

    pub(super) fn into_id(self) -> DeviceId {
        self.0
    }
}

impl From<Bytes> for Devices {
    fn from(user: Bytes) -> Self {
        Self(DeviceId::new(user, ALL_DEVICES))
    }
}

impl<U: AsRef<[u8]> + ?Sized> From<&U> for Devices {
    fn from(user: &U) -> Self {
        Bytes::copy_from_slice(user.as_ref()).into()
    }
}

impl From<String> for Devices {
    fn from(user: String) -> Self {
        Bytes::from(user).into()
    }
}

impl<U: AsRef<[u8]>> From<(U, u16)> for Devices {
    fn from(device: (U, u16)) -> Self {
        Self(device.into())
    }
}

impl From<DeviceId> for Devices {
    fn from(device: DeviceId) -> Self {
        Self(device)
    }
}

impl fmt::Display for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number() {
            Some(_) => write!(f, "{:?}", self.0),
            None => write!(f, "{}", self.user().escape_ascii()),
        }
    }
}

impl fmt::Debug for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Where a device is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceSession {
    /// The connected device.
    pub device: DeviceId,
    /// The name of its gateway. It is the gateway's number if the store knows no name, as for a
    /// session of [`Store::claim`](crate::Store::claim) or a gateway of another cell.
    pub gateway: Arc<str>,
    /// The incarnation of the gateway. In a cluster, it is higher after each registration.
    pub incarnation: u64,
    /// A fencing token: each later session of the device has a higher one.
    pub epoch: u64,
    /// When the device has connected, by the store's clock.
    pub connected_at: SystemTime,
}

impl DeviceSession {
    #[doc(hidden)]
    #[must_use]
    pub fn new(session: Session, gateway: Arc<str>) -> Self {
        let Session { device, incarnation, epoch, connected_at_ms, .. } = session;
        Self { device, gateway, incarnation, epoch, connected_at: to_system_time(connected_at_ms) }
    }
}

/// A device that the store knows, from [`Directory::devices`](super::Directory::devices).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceStatus {
    /// The user and the number of the device.
    pub device: DeviceId,
    /// True if the device has a session at a gateway.
    pub is_connected: bool,
    /// When the device has last connected or disconnected. The store keeps this time for device 1
    /// only while that device has a session, messages, keys or a push token.
    pub last_seen: Option<SystemTime>,
    /// The number of messages that the device has not acknowledged, including receipts.
    pub waiting_messages: u64,
}

impl DeviceStatus {
    /// A `last_seen_ms` of 0 stands for an unknown time.
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        device: DeviceId,
        is_connected: bool,
        last_seen_ms: u64,
        waiting_messages: u64,
    ) -> Self {
        let last_seen = (last_seen_ms > 0).then(|| to_system_time(last_seen_ms));
        Self { device, is_connected, last_seen, waiting_messages }
    }
}
