//! A set of device numbers. It is small, and a B-tree would add its code to the web package.

use serde::{Deserialize, Serialize};

/// Ascending.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct DeviceSet(Vec<u16>);

impl DeviceSet {
    /// Returns whether the device is new.
    pub(super) fn insert(&mut self, device: u16) -> bool {
        self.0.binary_search(&device).map_err(|at| self.0.insert(at, device)).is_err()
    }

    /// Returns whether the device was in the set.
    pub(super) fn remove(&mut self, device: &u16) -> bool {
        self.0.binary_search(device).map(|at| self.0.remove(at)).is_ok()
    }

    pub(super) fn extend(&mut self, devices: impl IntoIterator<Item = u16>) {
        devices.into_iter().for_each(|device| _ = self.insert(device));
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl std::ops::Deref for DeviceSet {
    type Target = [u16];

    fn deref(&self) -> &[u16] {
        &self.0
    }
}

impl FromIterator<u16> for DeviceSet {
    fn from_iter<I: IntoIterator<Item = u16>>(devices: I) -> Self {
        let mut set = Self::default();
        set.extend(devices);
        set
    }
}
