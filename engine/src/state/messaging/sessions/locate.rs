//! Session look-ups. Any thread may call them while entries are applied.
//!
//! They read the [session index] without a lock. They take the lock of a bucket only if writes
//! keep interrupting them.
//!
//! [session index]: crate::state::messaging::user_map::SessionIndex

use std::collections::BTreeSet;

use bytes::Bytes;
use smallvec::SmallVec;

use super::ShardSessions;
use crate::{
    command::{ALL_DEVICES, DeviceId, NO_PUSH_TOKEN, PRIMARY_DEVICE, Session},
    limits::USER_BUCKETS,
    state::messaging::{user_map::DeviceSessions, users::SessionRecord},
};

/// Where a user is connected, and the devices of the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPresence {
    /// One session for each connected device. Sessions of ended gateway incarnations are included:
    /// the caller has to remove them.
    pub sessions: SmallVec<[Session; 1]>,
    /// All devices that can receive messages, ascending. The primary device is included, unless the
    /// user has a signed list without it and it has not logged in.
    pub devices: SmallVec<[u16; 4]>,
}

impl UserPresence {
    pub(crate) fn new(name: &[u8], devices: &DeviceSessions) -> Self {
        // The name is copied once, and only for a user who has a session.
        let mut user = None;
        let mut sessions = SmallVec::new();
        for (number, session) in devices {
            if let Some(session) = session {
                let user = user.get_or_insert_with(|| Bytes::copy_from_slice(name));
                sessions.push(session.to_session(user, *number));
            }
        }
        Self { sessions, devices: devices.iter().map(|(number, _)| *number).collect() }
    }
}

/// A [`UserPresence`] that needs no allocation for users who have only the primary device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactUserPresence {
    /// The user has only the primary device. The value is the session of this device, if it is
    /// connected.
    Primary(Option<SessionRecord>),
    /// The user has devices besides the primary one.
    Several(UserPresence),
}

impl ShardSessions<'_> {
    pub(crate) fn locate(&self, name: &[u8]) -> UserPresence {
        UserPresence::new(name, &self.locate_locked(name))
    }

    fn locate_locked(&self, name: &[u8]) -> DeviceSessions {
        self.users.read(name, |user| user.device_sessions())
    }

    /// The sessions of one device or of [`ALL_DEVICES`]. Those of the primary device include its tabs.
    pub(crate) fn sessions_for(&self, devices: &DeviceId) -> SmallVec<[Session; 1]> {
        self.users.read(&devices.user, |user| {
            let mut sessions = SmallVec::new();
            for device in user.devices() {
                if [ALL_DEVICES, device.number(), device.login_number()].contains(&devices.device)
                    && let Some(session) = device.session()
                {
                    sessions.push(session.to_session(&devices.user, device.number()));
                }
            }
            sessions
        })
    }

    /// The primary device for a tab. Any other device stands for itself.
    pub(crate) fn find_login_device(&self, device: &DeviceId, now_ms: u64) -> DeviceId {
        let number = self.users.read(&device.user, |user| {
            let found = user.device(device.device).filter(|it| !it.is_expired_tab(now_ms));
            found.map_or(device.device, |found| found.login_number())
        });
        DeviceId::new(device.user.clone(), number)
    }

    pub(crate) fn session_locked(&self, name: &[u8], device: u16) -> Option<SessionRecord> {
        self.users.read(name, |user| user.device(device)?.session())
    }

    /// Calls `on_located` with the name and the devices of each user, in the order of `names`.
    pub(crate) fn locate_devices(
        &self,
        names: &[&[u8]],
        mut on_located: impl FnMut(&[u8], &mut DeviceSessions),
    ) {
        self.users.session_index().devices_of_each(names, |name, found| match found {
            Ok(devices) => on_located(name, devices),
            Err(_) => on_located(name, &mut self.locate_locked(name)),
        });
    }

    pub(crate) fn locate_each(
        &self,
        names: &[&[u8]],
        mut on_located: impl FnMut(CompactUserPresence),
    ) {
        self.locate_devices(names, |name, devices| {
            on_located(match **devices {
                [(PRIMARY_DEVICE, session)] => CompactUserPresence::Primary(session),
                _ => CompactUserPresence::Several(UserPresence::new(name, devices)),
            });
        });
    }

    /// Unix time at which the device was last connected or disconnected; 0 if it is not known.
    pub(crate) fn last_seen_ms(&self, device: &DeviceId) -> u64 {
        self.users.read(&device.user, |user| {
            user.device(device.device).map_or(0, |found| found.last_seen_ms())
        })
    }

    pub(crate) fn push_token(&self, device: &DeviceId) -> Option<Bytes> {
        self.users.read(&device.user, |user| {
            let token = user.device(device.device)?.push_token()?;
            (token != NO_PUSH_TOKEN).then(|| Bytes::copy_from_slice(token))
        })
    }

    pub(crate) fn prefetch_names(&self, names: &[&[u8]]) {
        self.users.prefetch_names(names);
    }

    pub(crate) fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        self.users.session_gateways()
    }

    pub(crate) fn list_users_of_bucket(&self, index: usize) -> Vec<Bytes> {
        let mut names = Vec::new();
        self.users.read_bucket(index, |bucket| {
            let Some(bucket) = bucket else { return };
            bucket.for_each(|name, _| names.push(Bytes::copy_from_slice(name)));
        });
        names
    }

    pub(crate) fn find_sessions(
        &self,
        gateways: &BTreeSet<(u32, u64)>,
        cursor: usize,
        count_min: usize,
    ) -> (Vec<Session>, Option<usize>) {
        let mut sessions = Vec::new();
        for index in cursor..USER_BUCKETS {
            if sessions.len() >= count_min {
                return (sessions, Some(index));
            }
            self.users.read_bucket(index, |bucket| {
                let Some(bucket) = bucket.filter(|it| it.totals().sessions > 0) else { return };
                bucket.for_each(|name, user| {
                    for device in user.devices() {
                        let Some(session) = device.session() else { continue };
                        if gateways.contains(&(session.gateway_id, session.incarnation)) {
                            let name = Bytes::copy_from_slice(name);
                            sessions.push(session.to_session(&name, device.number()));
                        }
                    }
                });
            });
        }
        (sessions, None)
    }
}
