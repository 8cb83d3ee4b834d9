//! A user's *details* in few bytes: push tokens, keys and the device list.
//!
//! ```text
//!   details   device … │ list, if there is one
//!   device    flags │ push token │ keys
//!   list      version │ signed bytes │ listed devices, if they are known
//! ```
//! Numbers and lengths are varints. These bytes never leave memory, so they have no version, and
//! unpacking trusts them.

use super::{
    DeviceKeys, DeviceRecord, StoredDeviceList, UserRecord,
    packing::{put_bytes, put_number, take_bytes, take_number},
};

const HAS_PUSH_TOKEN: u64 = 1;
const HAS_KEYS: u64 = 2;
const IS_ERASED: u64 = 4;

fn flags_of(device: &DeviceRecord) -> u64 {
    (u64::from(device.push_token.is_some()) * HAS_PUSH_TOKEN)
        | (u64::from(device.keys.is_some()) * HAS_KEYS)
        | (u64::from(device.is_erased) * IS_ERASED)
}

impl UserRecord {
    pub(crate) fn has_details(&self) -> bool {
        self.device_list().is_some() || self.devices().iter().any(|device| flags_of(device) != 0)
    }

    pub(crate) fn pack_details(&self, out: &mut Vec<u8>) {
        for device in self.devices() {
            put_number(out, flags_of(device));
            if let Some(token) = &device.push_token {
                put_bytes(out, token);
            }
            if let Some(keys) = &device.keys {
                keys.pack(out);
            }
        }
        let Some(StoredDeviceList { version, signed, devices }) = self.device_list() else {
            return;
        };
        put_number(out, *version);
        put_bytes(out, signed);
        if let Some(devices) = devices {
            put_number(out, devices.len() as u64);
            devices.iter().for_each(|number| put_number(out, *number));
        }
    }

    /// Adds the details to a user who has the same devices as when they were packed.
    pub(crate) fn unpack_details(&mut self, mut packed: &[u8]) {
        let packed = &mut packed;
        for device in self.devices_mut() {
            let flags = take_number(packed);
            device.is_erased = flags & IS_ERASED != 0;
            device.push_token = (flags & HAS_PUSH_TOKEN != 0).then(|| take_bytes(packed).into());
            device.keys = (flags & HAS_KEYS != 0).then(|| Box::new(DeviceKeys::unpack(packed)));
        }
        if !packed.is_empty() {
            let (version, signed) = (take_number(packed), take_bytes(packed).into());
            let devices = (!packed.is_empty())
                .then(|| (0..take_number(packed)).map(|_| take_number(packed) as u16).collect());
            self.set_device_list(StoredDeviceList { version, signed, devices });
        }
    }
}
