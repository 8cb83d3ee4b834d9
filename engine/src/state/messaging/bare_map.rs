//! The user map without a shard around it, so that benchmarks can time an insert alone.

use super::{
    user_map::UserMap,
    users::{DeviceKeys, DeviceRecord, SessionRecord, StoredDeviceList, UserRecord},
};
use crate::{Position, command::RecordRef};

/// Not part of the API.
pub struct BareUserMap(UserMap);

impl std::fmt::Debug for BareUserMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BareUserMap")
    }
}

impl Default for BareUserMap {
    fn default() -> Self {
        Self(UserMap::new(&[0; 16]))
    }
}

impl BareUserMap {
    /// Adds a user with these connected devices, which must be ascending. Each has keys, and the first
    /// has the push token. Returns false if the user exists.
    pub fn insert(
        &self,
        name: &[u8],
        sessions: &[(u16, SessionRecord)],
        push_token: &[u8],
        device_list: &[u8],
    ) -> bool {
        let key = self.0.begin_prefetch(name);
        let mut user = UserRecord::default();
        let mut push_token = Some(push_token.into());
        for (number, session) in sessions {
            let record = RecordRef { offset: 0, len: 0, crc: u32::MAX };
            let record = DeviceKeys::build_record(Position::clamped(session.epoch), record, 0);
            let device = user.devices.push_mut(DeviceRecord::new(*number));
            device.session = Some(*session);
            device.last_seen_ms = session.connected_at_ms;
            device.push_token = push_token.take();
            device.keys = Some(DeviceKeys::new(record, 0));
        }
        let devices = Some(sessions.iter().map(|(number, _)| *number).collect());
        user.device_list =
            Some(StoredDeviceList { version: 1, signed: device_list.into(), devices });
        self.0.insert(key, &mut user)
    }
}
