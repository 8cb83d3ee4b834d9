//! The name of a device as a plain value.
//!
//! A `DeviceRef` shares the buffer that it was decoded from. It would keep that buffer in memory, and
//! each use would touch another cache line.

use bytes::Bytes;
use smallvec::SmallVec;
use switchboard_api::v1::DeviceRef;

/// A user's name of up to this length needs no allocation. A UUID in text has 36 bytes.
const USER_INLINE_BYTES_MAX: usize = 40;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceName {
    user: SmallVec<[u8; USER_INLINE_BYTES_MAX]>,
    pub(crate) device: u32,
}

impl DeviceName {
    pub(crate) fn new(user: &[u8], device: u32) -> Self {
        Self { user: SmallVec::from_slice(user), device }
    }

    pub(crate) fn user(&self) -> &[u8] {
        &self.user
    }

    pub(crate) fn is(&self, device: &DeviceRef) -> bool {
        self.device == device.device && self.user() == device.user
    }

    pub(crate) fn to_ref(&self) -> DeviceRef {
        DeviceRef { user: Bytes::copy_from_slice(&self.user), device: self.device }
    }
}

impl From<&DeviceRef> for DeviceName {
    fn from(device: &DeviceRef) -> Self {
        Self::new(&device.user, device.device)
    }
}

/// A derived clone would copy byte by byte.
impl Clone for DeviceName {
    fn clone(&self) -> Self {
        Self::new(&self.user, self.device)
    }
}
