//! Device ids and sessions.

use std::fmt;

use bytes::Bytes;

use crate::limits::USER_BYTES_MAX;

/// The device that every user has. It needs no registration.
pub const PRIMARY_DEVICE: u16 = 1;

/// In an enqueue or a revocation, this number stands for all devices of the user.
pub const ALL_DEVICES: u16 = 0;

/// A device of a user.
///
/// ```
/// use switchboard_engine::DeviceId;
/// let device = DeviceId::new("alice", 1);
/// assert!(device.is_valid());
/// assert!(!DeviceId::new("", 1).is_valid());
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeviceId {
    /// Opaque user id, 1 to 64 bytes.
    pub user: Bytes,
    /// Device number, 1 to 65,535. The primary device has number 1.
    pub device: u16,
}

impl DeviceId {
    /// The device with number `device` of `user`.
    pub fn new(user: impl Into<Bytes>, device: u16) -> Self {
        Self { user: user.into(), device }
    }

    /// Whether the user id and the device number are within their limits.
    pub fn is_valid(&self) -> bool {
        is_valid_user(&self.user) && self.device != ALL_DEVICES
    }
}

/// A user's name and the number of a device, such as `("alice", 1)`.
impl<U: AsRef<[u8]>> From<(U, u16)> for DeviceId {
    fn from((user, device): (U, u16)) -> Self {
        Self::new(Bytes::copy_from_slice(user.as_ref()), device)
    }
}

/// Whether a user id has 1 to 64 bytes.
pub fn is_valid_user(user: &[u8]) -> bool {
    !user.is_empty() && user.len() <= USER_BYTES_MAX
}

impl fmt::Debug for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.user.escape_ascii(), self.device)
    }
}

/// A live connection of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The connected device.
    pub device: DeviceId,
    /// The gateway that holds the connection.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// Chosen by the gateway; unique within one incarnation.
    pub connection_id: u64,
    /// The fencing token: the position of the claim.
    pub epoch: u64,
    /// Log time of the claim, Unix milliseconds.
    pub connected_at_ms: u64,
}
