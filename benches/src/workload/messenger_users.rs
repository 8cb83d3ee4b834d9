//! Users as Switchboard's own clients make them: devices with high numbers and public keys, a signed
//! list of these devices, and a push token for the first. `N` is the length of their names.

use bytes::Bytes;
use switchboard_engine::{
    DeviceId,
    internal::{Claim, Command, PublishKeys, SessionRecord, SetDeviceList, SetListedDevices},
};

use super::{DEVICE_LIST_BYTES, ONE_TIME_KEYS, PUBLIC_KEY_BYTES, STAMP_MS, mix, sized_user};

/// As long as a token of Apple in hexadecimal digits.
pub const PUSH_TOKEN: &[u8] = &[b'7'; 64];
/// The signed list of a user with one device.
pub const LIST_OF_ONE: &[u8] = &[7; DEVICE_LIST_BYTES];
/// A second device adds its number and two keys.
pub const LIST_OF_TWO: &[u8] = &[7; DEVICE_LIST_BYTES + 73];
const KEYS: &[u8] = &[7; (ONE_TIME_KEYS as usize + 1) * PUBLIC_KEY_BYTES];

/// The number of the first (0) or second (1) device of user `n`.
#[inline]
pub fn device_number(n: u64, rank: u64) -> u16 {
    (1_000 + rank * 4_096 + n % 4_096) as u16
}

/// The two devices of user `n`, with their sessions.
pub fn sessions(n: u64) -> [(u16, SessionRecord); 2] {
    [0, 1].map(|rank| {
        let session = SessionRecord {
            gateway_id: 1 + ((n + rank) % 64) as u32,
            incarnation: 1,
            connection_id: mix(2 * n + rank),
            epoch: n,
            connected_at_ms: STAMP_MS,
        };
        (device_number(n, rank), session)
    })
}

/// The commands that connect one or two devices of user `n`, and publish their keys and `list`.
pub fn sign_up<const N: usize>(
    n: u64,
    devices: usize,
    list: Option<&'static [u8]>,
) -> Vec<Command> {
    let user = Bytes::copy_from_slice(&sized_user::<N>(n));
    let sessions = &sessions(n)[..devices];
    let mut commands = Vec::new();
    let mut push_token = Bytes::from_static(PUSH_TOKEN);
    for &(number, SessionRecord { gateway_id, incarnation, connection_id, .. }) in sessions {
        let device = DeviceId::new(user.clone(), number);
        let push_token = std::mem::take(&mut push_token);
        let keys =
            PublishKeys { device: device.clone(), one_time_keys: ONE_TIME_KEYS, keys: KEYS.into() };
        let claim = Claim { device, gateway_id, incarnation, connection_id, push_token };
        commands.extend([Command::Claim(claim), Command::PublishKeys(keys)]);
    }
    if let Some(list) = list {
        // Clients use the time as the version.
        let version = STAMP_MS;
        let list = list.into();
        let list = SetDeviceList { user: user.clone(), previous_version: 0, version, list };
        let devices = sessions.iter().map(|(device, _)| *device).collect();
        let listed = SetListedDevices::new(user, version, devices);
        commands.extend([Command::SetDeviceList(list), Command::SetListedDevices(listed)]);
    }
    commands
}

/// The commands that sign up `count` users with two devices.
pub fn sign_up_all<const N: usize>(count: u64) -> impl Iterator<Item = Command> {
    (0..count).flat_map(|n| sign_up::<N>(n, 2, Some(LIST_OF_TWO)))
}
