//! The keys of this device, and its place in the account of its user.
//!
//! The first device of a user creates the user's key and the list of devices. A later device shows
//! a link code, with which a linked device adds it to the list.

mod own_list;
mod stored;

use switchboard_api::{device::v1::key_request::Request, v1};
use thiserror::Error;
use vodozemac::{Curve25519PublicKey, base64_decode, base64_encode};

use super::{
    contacts::{Contacts, HourCounter},
    io::{KeyRequestPurpose, MessengerIo},
    output::MessengerEvent,
};
use crate::{
    encryption::{DeviceIdentity, DeviceList, Keyring, SignedDeviceList, UserKey, UserKeyTransfer},
    limits::{
        DEVICES_PER_USER_MAX, FALLBACK_KEY_LIFE_MS, HOUR_MS, ONE_TIME_KEYS_KEPT_MAX,
        ONE_TIME_KEYS_MAX, ONE_TIME_KEYS_MIN, REFILLS_PER_HOUR_MAX,
    },
    protocol::KeyStatus,
};

pub(crate) use self::stored::StoredAccount;

/// Why a device is not removed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RemoveDeviceError {
    /// A device cannot remove itself.
    #[error("a device cannot remove itself: remove it on another device of the user")]
    ThisDevice,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Account {
    keyring: Keyring,
    stored: StoredAccount,
    /// While this device is not linked: the list of the user's devices at the store. This device
    /// does not know the user's key yet, so the server could have forged the list.
    unconfirmed_list: Option<DeviceList>,
    /// Devices that have logged in as this user, but are not in the list.
    unlinked_devices: Vec<u16>,
    /// The state of this device's keys at the store.
    key_status: KeyStatus,
    refills: HourCounter,
    is_publishing: bool,
    is_changing_list: bool,
    /// Divides the numbers of one-time keys. It is 1, except in a simulation.
    key_divisor: usize,
}

impl Account {
    /// Creates the keys of a new device.
    pub(crate) fn create(user: Vec<u8>, device: u16) -> Self {
        let mut keyring = Keyring::new(device);
        let fallback_key = keyring.create_fallback_key().key;
        Self::new(keyring, StoredAccount::new(user, fallback_key))
    }

    pub(crate) fn new(keyring: Keyring, mut stored: StoredAccount) -> Self {
        // A device never removes itself.
        stored.end_removal(keyring.identity().device);
        Self {
            keyring,
            stored,
            unconfirmed_list: None,
            unlinked_devices: Vec::new(),
            key_status: KeyStatus::default(),
            refills: HourCounter::default(),
            is_publishing: false,
            is_changing_list: false,
            key_divisor: 1,
        }
    }

    /// Adopts the changes of another process, and keeps the state of requests.
    pub(crate) fn refresh(&mut self, loaded: Self) {
        self.keyring = loaded.keyring;
        self.stored = loaded.stored;
    }

    pub(crate) fn store_changes(&mut self, io: &mut MessengerIo) {
        for record in self.keyring.take_changes().into_iter().chain(self.stored.take_change()) {
            io.put_record(record);
        }
    }

    pub(crate) fn user(&self) -> &[u8] {
        self.stored.user()
    }

    pub(crate) fn device(&self) -> u16 {
        self.keyring.identity().device
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(crate) fn keyring_mut(&mut self) -> &mut Keyring {
        &mut self.keyring
    }

    /// `None` until the device is linked.
    pub(crate) fn user_key(&self) -> Option<&UserKey> {
        self.stored.user_key()
    }

    pub(crate) fn is_linked(&self, contacts: &Contacts) -> bool {
        let key = self.user_key().map(UserKey::public_key);
        let own = contacts.own().filter(|own| key.is_some() && own.key() == key);
        let identity = self.keyring.identity();
        self.unconfirmed_list.is_none() && own.is_some_and(|own| own.devices().contains(&identity))
    }

    pub(crate) fn is_only_device(&self, contacts: &Contacts) -> bool {
        self.is_linked(contacts) && contacts.own_devices().len() == 1
    }

    pub(crate) fn is_this_device(&self, user: &[u8], device: &DeviceIdentity) -> bool {
        user == self.user() && *device == self.keyring.identity()
    }

    /// The known devices of a user, apart from this one.
    pub(crate) fn other_devices(&self, user: &[u8], contacts: &Contacts) -> Vec<u16> {
        let devices = contacts.devices(user).iter().map(|it| it.device);
        devices.filter(|device| user != self.user() || *device != self.device()).collect()
    }

    /// The other devices of a user with which this device has a session. Devices that are being
    /// removed are left out.
    pub(crate) fn devices_with_session(
        &self,
        user: &[u8],
        contacts: &Contacts,
    ) -> Vec<DeviceIdentity> {
        let is_reader = |device: &&DeviceIdentity| {
            let is_removed = user == self.user() && self.stored.is_removing(device.device);
            !is_removed
                && !self.is_this_device(user, device)
                && self.keyring.has_session(user, device)
        };
        contacts.devices(user).iter().filter(is_reader).copied().collect()
    }

    /// Whether the mailbox and the published keys belong to this device. They do not if the user
    /// has another device with this number. Then this device must not acknowledge messages or
    /// publish keys, because the other device would lose messages.
    pub(crate) fn owns_mailbox(&self, contacts: &Contacts) -> bool {
        match &self.unconfirmed_list {
            Some(list) => !self.has_other_with_same_number(list),
            None => {
                self.is_linked(contacts)
                    && contacts.version(self.user()) >= self.key_status.device_list_version
            }
        }
    }

    /// Whether the list contains a different device that has this device's number.
    fn has_other_with_same_number(&self, list: &DeviceList) -> bool {
        let identity = self.keyring.identity();
        list.devices.iter().any(|known| known.device == identity.device && *known != identity)
    }

    pub(crate) fn key_status(&self) -> KeyStatus {
        self.key_status
    }

    pub(crate) fn set_key_status(&mut self, status: KeyStatus) {
        self.key_status = status;
    }

    pub(crate) fn set_key_divisor(&mut self, divisor: usize) {
        self.key_divisor = divisor;
    }

    /// Publishes keys if too few are left or if they are old. Requests the list of the user's
    /// devices instead if it has changed.
    pub(crate) fn check_keys(&mut self, contacts: &mut Contacts, io: &mut MessengerIo) {
        let version = contacts.version(self.user());
        let is_current = self.is_linked(contacts) && self.key_status.device_list_version == version;
        if is_current && !self.is_resetting() {
            self.refill_keys(io);
        } else {
            contacts.request_own_devices(io);
        }
    }

    /// Makes the next refill replace the one-time keys at the store.
    pub(crate) fn discard_one_time_keys(&mut self) {
        self.key_status.one_time_keys = 0;
    }

    pub(crate) fn refill_keys(&mut self, io: &mut MessengerIo) {
        // The time of publishing lies in the future if the clock was set back since.
        let age_ms = io.now_ms().abs_diff(self.stored.published_at_ms());
        let is_low = (self.key_status.one_time_keys as usize)
            < ONE_TIME_KEYS_MIN as usize / self.key_divisor;
        let refills_max = REFILLS_PER_HOUR_MAX * self.key_divisor as u32;
        if (is_low && !self.is_publishing && self.refills.add(1, io.now_ms()) <= refills_max)
            || age_ms > FALLBACK_KEY_LIFE_MS
        {
            self.publish_keys(None, io);
        }
    }

    /// Publishes new keys, at most once an hour. Call it when a message cannot be decrypted: the
    /// store may hand out keys that an old copy of the database lacks, or that were used before a
    /// restore.
    pub(crate) fn replace_doubtful_keys(&mut self, contacts: &Contacts, io: &mut MessengerIo) {
        let is_old = io.now_ms().abs_diff(self.stored.published_at_ms()) >= HOUR_MS;
        if is_old && io.is_online() && self.is_linked(contacts) && self.owns_mailbox(contacts) {
            self.publish_keys(None, io);
        }
    }

    fn publish_keys(&mut self, list: Option<SignedDeviceList>, io: &mut MessengerIo) {
        if std::mem::replace(&mut self.is_publishing, true) {
            return;
        }
        let [count, kept_max] =
            [ONE_TIME_KEYS_MAX, ONE_TIME_KEYS_KEPT_MAX].map(|it| it / self.key_divisor);
        let one_time_keys = self.keyring.replace_one_time_keys(count, kept_max);
        let one_time_keys = one_time_keys.iter().map(|key| key.to_bytes().into()).collect();
        let fallback_key = self.keyring.create_fallback_key();
        self.stored.set_fallback_key(fallback_key.key);
        let fallback_key = fallback_key.to_bytes().into();
        let request = v1::PublishKeysRequest {
            device: None,
            keys: Some(v1::DeviceKeys { one_time_keys, fallback_key }),
            device_list: list.as_ref().map(|list| self.to_list_message(list)),
            ..<_>::default()
        };
        io.send_request(KeyRequestPurpose::Publish { list }, Request::Publish(request));
    }

    fn to_list_message(&self, signed: &SignedDeviceList) -> v1::DeviceList {
        let version = signed.verify(self.user(), None).map_or(0, |(list, _)| list.version);
        let previous_version = self.key_status.device_list_version;
        v1::DeviceList { version, signed: signed.as_bytes().to_vec().into(), previous_version }
    }

    pub(crate) fn end_publishing(&mut self, is_accepted: bool, io: &MessengerIo) {
        self.is_publishing = false;
        if is_accepted {
            self.key_status.one_time_keys = (ONE_TIME_KEYS_MAX / self.key_divisor) as u32;
            self.stored.set_published_at_ms(io.now_ms());
        }
    }

    pub(crate) fn link_code(&self) -> String {
        let code = LinkCode {
            identity: self.keyring.identity(),
            secret: self.stored.link_secret(),
            session_key: self.stored.fallback_key(),
            user: self.user().to_vec(),
        };
        code.encode()
    }

    /// Checks the link code of a new device, and starts an encryption session with it. Returns the
    /// device and the secret of the code.
    pub(crate) fn accept_link_code(
        &mut self,
        code: &str,
        contacts: &mut Contacts,
    ) -> Result<(DeviceIdentity, [u8; 16]), LinkCodeError> {
        let LinkCode { identity, secret, session_key, user } = LinkCode::decode(code)?;
        if user != self.user() {
            return Err(LinkCodeError::OtherUser { user: user.escape_ascii().to_string() });
        }
        if identity == self.keyring.identity() {
            return Err(LinkCodeError::OwnCode);
        }
        if identity.device == self.device() {
            return Err(LinkCodeError::SameNumber { device: identity.device });
        }
        if !self.is_linked(contacts) {
            return Err(LinkCodeError::NotLinked);
        }
        if let Some(source) = self.stored.history_source()
            && self.awaits_history(contacts)
        {
            return Err(LinkCodeError::HistoryIncomplete { device: source.device });
        }
        let others =
            contacts.own_devices().iter().filter(|it| it.device != identity.device).count();
        if others >= DEVICES_PER_USER_MAX {
            return Err(LinkCodeError::TooManyDevices);
        }
        let started = self.keyring.start_session_with_trusted_key(&user, &identity, session_key);
        started.map_err(|_| LinkCodeError::Malformed)?;
        self.stored.end_removal(identity.device);
        contacts.keep_session(&user, identity.device);
        Ok((identity, secret))
    }

    /// Whether the account exists, and another device has yet to link this one.
    pub(crate) fn awaits_link(&self) -> bool {
        self.unconfirmed_list.is_some()
    }

    /// The keys of a device of this user, from the unconfirmed list. An unlinked device needs them
    /// to decrypt the `UserKeyTransfer`.
    pub(crate) fn unconfirmed_device(&self, user: &[u8], device: u16) -> Option<DeviceIdentity> {
        let list = self.unconfirmed_list.as_ref()?;
        if user != self.user() {
            return None;
        }
        list.devices.iter().find(|it| it.device == device).copied()
    }

    /// Adopts the user's key from the device that links this one. The secret proves that `sender`
    /// has seen the link code.
    pub(crate) fn accept_user_key(
        &mut self,
        transfer: &UserKeyTransfer,
        sender: DeviceIdentity,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        if !self.awaits_link() {
            return;
        }
        if transfer.secret != self.stored.link_secret() {
            let user = self.user().to_vec();
            let reason = "wrong link secret".to_owned();
            return io.emit(MessengerEvent::InvalidKeys { user, reason });
        }
        self.adopt_user_key(UserKey::from_bytes(&transfer.user_key));
        self.stored.set_history_source(Some(sender));
        // The unconfirmed list may have been signed with an older user key.
        contacts.request_changed_devices(self.user(), io);
    }

    /// Adopts a user key that is known to be authentic.
    pub(crate) fn adopt_user_key(&mut self, key: UserKey) {
        self.stored.set_user_key(key);
        self.unconfirmed_list = None;
    }

    /// Whether the device that has linked this one still has to send a part of the history.
    pub(crate) fn awaits_history(&self, contacts: &Contacts) -> bool {
        self.stored.history_source().is_some_and(|source| contacts.own_devices().contains(&source))
    }

    pub(crate) fn stop_awaiting_history(&mut self) {
        self.stored.set_history_source(None);
    }
}

const PREFIX: &str = "switchboard-link:";

/// Why a device was not linked.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkCodeError {
    /// The text is not a link code.
    #[error("not a link code: copy the whole text that the new device shows")]
    Malformed,
    /// This device cannot link others, because it is not linked itself.
    #[error("this device does not belong to the account yet: link it first")]
    NotLinked,
    /// This device lacks a part of the history, so it cannot pass it on.
    #[error(
        "device {device} has not sent all earlier messages to this device yet: connect both and \
         wait, or remove device {device} if it is lost"
    )]
    HistoryIncomplete {
        /// The device that has linked this one.
        device: u16,
    },
    /// This device itself has shown the code.
    #[error("this device has shown the code itself: enter it on another device")]
    OwnCode,
    /// The new device has the number of this device.
    #[error(
        "the new device has the number of this device, {device}: start it again with another \
         number and an empty directory"
    )]
    SameNumber {
        /// The number.
        device: u16,
    },
    /// The code belongs to a device of another user.
    #[error("the code belongs to a device of {user}: only that user can link it")]
    OtherUser {
        /// The user id. Bytes that are not printable ASCII are escaped.
        user: String,
    },
    /// The user has the maximum number of devices.
    #[error("the user has {DEVICES_PER_USER_MAX} devices: remove one first")]
    TooManyDevices,
}

/// The content of a link code. Its bytes are the fields in this order.
struct LinkCode {
    identity: DeviceIdentity,
    /// The linking device sends this secret back, to prove that it has seen the code.
    secret: [u8; 16],
    /// The linking device starts an encryption session with this key. So the new device need not
    /// publish keys. Publishing could overwrite the keys of an old device with the same number.
    session_key: Curve25519PublicKey,
    user: Vec<u8>,
}

impl LinkCode {
    fn encode(&self) -> String {
        let identity = self.identity.to_bytes();
        let parts = [&identity[..], &self.secret, self.session_key.as_bytes(), &self.user[..]];
        format!("{PREFIX}{}", base64_encode(parts.concat()))
    }

    fn decode(code: &str) -> Result<Self, LinkCodeError> {
        let encoded = code.trim().strip_prefix(PREFIX).ok_or(LinkCodeError::Malformed)?;
        let bytes = base64_decode(encoded).map_err(|_| LinkCodeError::Malformed)?;
        Self::from_bytes(&bytes).ok_or(LinkCodeError::Malformed)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (identity, rest) = bytes.split_at_checked(DeviceIdentity::BYTES)?;
        let (secret, rest) = rest.split_first_chunk()?;
        let (session_key, user) = rest.split_first_chunk::<32>()?;
        Some(Self {
            identity: DeviceIdentity::from_bytes(identity)?,
            secret: *secret,
            session_key: Curve25519PublicKey::from_bytes(*session_key),
            user: user.to_vec(),
        })
    }
}

/// Returns the device number in a link code.
///
/// # Errors
/// When the text is not a link code.
pub fn device_in_link_code(code: &str) -> Result<u16, LinkCodeError> {
    LinkCode::decode(code).map(|code| code.identity.device)
}
