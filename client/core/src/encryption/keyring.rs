//! The keys of one device, with which it encrypts and decrypts.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::OnceLock;

use serde::Deserialize;
use vodozemac::olm::{
    Account, AccountPickle, DecryptionError, OlmMessage, SessionConfig, SessionCreationError,
};
use vodozemac::{Curve25519PublicKey, Curve25519SecretKey, KeyId};

use super::content::Content;
use super::envelope::{ContentKey, Envelope, MessageHeader, OpenedContent, WrappedKey};
use super::error::{OpenError, SealError, SessionError, StoredStateError};
use super::extension::Extension;
use super::hex;
use super::identity::{DeviceIdentity, OneTimeKey, signed_bytes};
use super::ratchets::{DecryptedPayload, Ratchets, StoredRatchets};
use super::signal::SignalCipher;
use crate::limits::{ONE_TIME_KEYS_KEPT_MAX, ONE_TIME_KEYS_MAX};

/// A part of a device's state. It may contain private keys: store it encrypted.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// The name. A later record with the same name replaces this one.
    pub name: String,
    /// The content.
    pub value: Vec<u8>,
}

impl std::fmt::Debug for StoredRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredRecord").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The private keys of one device, and its encryption sessions with other devices.
///
/// After each call that changes the keyring, store the result of [`Self::take_changes`] in one
/// transaction with the result of that call. Only then send the encrypted message, or acknowledge
/// the decrypted one. Otherwise the device would use old keys again after a crash.
///
/// ```
/// use switchboard_core::{Content, ContentKind, Keyring, MessageHeader};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut alice = Keyring::new(1);
/// let mut bob = Keyring::new(1);
/// // Bob publishes this key, and Alice claims it.
/// let key = bob.create_one_time_keys(1)[0];
/// alice.start_session(b"bob", &bob.identity(), &key)?;
///
/// let header = MessageHeader { message_id: [7; 16], from_user: b"alice", from_device: 1 };
/// let content = Content::new("bob", 0, ContentKind::Text("hello".into()));
/// let body = alice.seal(&header, &content, &[bob.identity()], &[])?;
///
/// assert_eq!(bob.open(&header, &body, &alice.identity(), b"bob")?, content);
/// # Ok(()) }
/// ```
pub struct Keyring {
    device: u16,
    account: Account,
    signal_cipher: OnceLock<SignalCipher>,
    /// By user and device.
    ratchets: HashMap<PeerDevice, Ratchets>,
    is_account_changed: bool,
    changed_ratchets: HashSet<PeerDevice>,
}

/// The user, number and agreement key of a device. If a device gets new keys, it counts as another
/// device and needs new sessions.
type PeerDevice = (Vec<u8>, u16, [u8; 32]);

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyring").field("identity", &self.identity()).finish_non_exhaustive()
    }
}

impl Keyring {
    /// Creates the keys of a new device.
    #[must_use]
    pub fn new(device: u16) -> Self {
        Self {
            device,
            account: Account::new(),
            signal_cipher: OnceLock::new(),
            ratchets: HashMap::new(),
            is_account_changed: true,
            changed_ratchets: HashSet::new(),
        }
    }

    /// The public keys of this device.
    #[must_use]
    pub fn identity(&self) -> DeviceIdentity {
        DeviceIdentity {
            device: self.device,
            agreement_key: self.account.curve25519_key(),
            signing_key: self.account.ed25519_key(),
        }
    }

    pub(crate) fn signal_cipher(&self) -> &SignalCipher {
        self.signal_cipher.get_or_init(|| SignalCipher::new(&self.account, self.device))
    }

    /// Gives a number to a device that was created with the number 0.
    pub(crate) fn set_device(&mut self, device: u16) {
        self.device = device;
        self.signal_cipher = OnceLock::new();
        self.is_account_changed = true;
    }

    /// Creates keys to publish, at most [`ONE_TIME_KEYS_MAX`]. Beyond [`ONE_TIME_KEYS_KEPT_MAX`],
    /// the oldest keys are forgotten.
    pub fn create_one_time_keys(&mut self, count: usize) -> Vec<OneTimeKey> {
        self.replace_one_time_keys(count.min(ONE_TIME_KEYS_MAX), ONE_TIME_KEYS_KEPT_MAX)
    }

    pub(crate) fn replace_one_time_keys(
        &mut self,
        count: usize,
        kept_max: usize,
    ) -> Vec<OneTimeKey> {
        self.is_account_changed = true;
        self.account.generate_one_time_keys(count);
        let keys = self.account.one_time_keys().into_values().collect();
        self.forget_old_one_time_keys(kept_max);
        self.sign_new_keys(keys)
    }

    fn forget_old_one_time_keys(&mut self, kept_max: usize) {
        // Only the stored form of an account lists its published keys.
        #[derive(Deserialize)]
        struct StoredAccount {
            one_time_keys: StoredKeys,
        }
        #[derive(Deserialize)]
        struct StoredKeys {
            private_keys: BTreeMap<KeyId, Curve25519SecretKey>,
        }
        let excess = self.account.stored_one_time_key_count().saturating_sub(kept_max);
        if excess > 0
            && let Ok(stored) = serde_json::from_slice::<StoredAccount>(&expect_json(
                serde_json::to_vec(&self.account.pickle()),
            ))
        {
            for key in stored.one_time_keys.private_keys.values().take(excess) {
                self.account.remove_one_time_key(key.into());
            }
        }
    }

    /// Creates the key that others use when no one-time key is left. Replace it every week. The
    /// previous key remains valid, so that messages in flight can be decrypted.
    pub fn create_fallback_key(&mut self) -> OneTimeKey {
        self.is_account_changed = true;
        self.account.generate_fallback_key();
        let key: Vec<(KeyId, Curve25519PublicKey)> =
            self.account.fallback_key().into_iter().collect();
        self.sign_new_keys(key.into_iter().map(|(_, key)| key).collect())[0]
    }

    fn sign_new_keys(&mut self, keys: Vec<Curve25519PublicKey>) -> Vec<OneTimeKey> {
        self.account.mark_keys_as_published();
        let sign = |key| OneTimeKey { key, signature: self.account.sign(signed_bytes(&key)) };
        keys.into_iter().map(sign).collect()
    }

    /// Whether a message can be encrypted for a device without claiming a key.
    #[must_use]
    pub fn has_session(&self, user: &[u8], device: &DeviceIdentity) -> bool {
        self.ratchets.contains_key(&to_peer_device(user, device))
    }

    /// Starts a session with a device. `key` is a key that the server has handed out for this
    /// device: a one-time key or the fallback key.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn start_session(
        &mut self,
        user: &[u8],
        device: &DeviceIdentity,
        key: &OneTimeKey,
    ) -> Result<(), SessionError> {
        key.verify(device)?;
        self.start_session_with_trusted_key(user, device, key.key)
    }

    /// Like [`Self::start_session`], but checks no signature, because the key did not come from the
    /// server.
    pub(crate) fn start_session_with_trusted_key(
        &mut self,
        user: &[u8],
        device: &DeviceIdentity,
        key: Curve25519PublicKey,
    ) -> Result<(), SessionError> {
        let session = self
            .account
            .create_outbound_session(CONFIG, device.agreement_key, key)
            .map_err(|_| SessionError::UnusableKey { device: device.device })?;
        let peer = to_peer_device(user, device);
        self.ratchets.entry(peer.clone()).or_default().add(session);
        self.changed_ratchets.insert(peer);
        Ok(())
    }

    /// Encrypts a `Content` for all devices of the recipient, and for the other devices of the
    /// sender. The result is the body of the message.
    ///
    /// # Errors
    /// When there is no session with one of the devices. Nothing is changed then.
    pub fn seal(
        &mut self,
        header: &MessageHeader<'_>,
        content: &Content,
        recipient_devices: &[DeviceIdentity],
        own_devices: &[DeviceIdentity],
    ) -> Result<Vec<u8>, SealError> {
        let readers = [recipient_devices, own_devices];
        self.seal_extended(header, content, &Extension::default(), readers, false)
    }

    pub(crate) fn seal_extended(
        &mut self,
        header: &MessageHeader<'_>,
        content: &Content,
        extension: &Extension,
        [recipient_devices, own_devices]: [&[DeviceIdentity]; 2],
        is_for_one_device: bool,
    ) -> Result<Vec<u8>, SealError> {
        // If users write to themselves, the recipient's devices include the sending device.
        let is_to_self = content.to_user == header.from_user;
        let is_other = |device: &&DeviceIdentity| device.device != self.device;
        let recipients = recipient_devices.iter().filter(|device| !is_to_self || is_other(device));
        let own = own_devices.iter().filter(|device| !is_to_self && is_other(device));
        let recipients = recipients.map(|device| (is_to_self, &content.to_user[..], device));
        let readers: Vec<_> =
            recipients.chain(own.map(|device| (true, header.from_user, device))).collect();
        if readers.is_empty() {
            return Err(SealError::NoDevices);
        }
        if let Some((_, _, device)) =
            readers.iter().find(|(_, user, device)| !self.has_session(user, device))
        {
            return Err(SealError::NoSession { device: device.device });
        }
        let (mut envelope, key) = Envelope::seal(header, content, extension);
        envelope.is_for_one_device = is_for_one_device;
        for (is_own, user, device) in readers {
            let peer = to_peer_device(user, device);
            let wrapped = self.ratchets.get_mut(&peer).and_then(|all| all.encrypt(&key.to_bytes()));
            let wrapped = wrapped.ok_or(SealError::NoSession { device: device.device })?;
            envelope.keys.push(WrappedKey::new(is_own, device.device, &wrapped));
            self.changed_ratchets.insert(peer);
        }
        Ok(envelope.to_body())
    }

    /// Decrypts the body of a message. `sender` is the sending device, from the signed device list
    /// of its user. `own_user` is the user of this device.
    ///
    /// # Errors
    /// See [`OpenError`]. An error changes nothing in the keyring. So if a forged message arrives
    /// first, the authentic message can still be decrypted.
    pub fn open(
        &mut self,
        header: &MessageHeader<'_>,
        body: &[u8],
        sender: &DeviceIdentity,
        own_user: &[u8],
    ) -> Result<Content, OpenError> {
        self.open_extended(header, body, sender, own_user).map(|(content, ..)| content)
    }

    pub(crate) fn open_extended(
        &mut self,
        header: &MessageHeader<'_>,
        body: &[u8],
        sender: &DeviceIdentity,
        own_user: &[u8],
    ) -> Result<OpenedContent, OpenError> {
        let envelope = Envelope::parse(body)?;
        let is_own = header.from_user == own_user;
        let wrapped = envelope.key_for(is_own, self.device).ok_or(OpenError::NotForThisDevice)?;
        let olm_message = wrapped.parse_olm_message()?;
        let peer = to_peer_device(header.from_user, sender);
        let with_known_session = self
            .ratchets
            .get(&peer)
            .map_or(Err(OpenError::NoSession), |ratchets| ratchets.decrypt(&olm_message));
        match (with_known_session, &olm_message) {
            (Ok(decrypted), _) => {
                let content = open_content(&envelope, header, &decrypted, own_user)?;
                self.accept(peer, decrypted);
                Ok(content)
            }
            (Err(OpenError::NoSession), OlmMessage::PreKey(first)) => {
                // Starting a session uses up a one-time key. After an error, the key is restored.
                let before = self.account.pickle();
                let started =
                    self.account.create_inbound_session(CONFIG, sender.agreement_key, first);
                let opened = started.map_err(|error| to_open_error(&error)).and_then(|started| {
                    let plaintext = started.plaintext;
                    let session = started.session;
                    let decrypted = DecryptedPayload { plaintext, session, position: None };
                    Ok((open_content(&envelope, header, &decrypted, own_user)?, decrypted))
                });
                match opened {
                    Ok((content, decrypted)) => {
                        self.is_account_changed = true;
                        self.accept(peer, decrypted);
                        Ok(content)
                    }
                    Err(error) => {
                        self.account = Account::from_pickle(before);
                        Err(error)
                    }
                }
            }
            (Err(error), _) => Err(error),
        }
    }

    fn accept(&mut self, peer: PeerDevice, decrypted: DecryptedPayload) {
        self.ratchets.entry(peer.clone()).or_default().accept(decrypted);
        self.changed_ratchets.insert(peer);
    }

    /// Forgets the sessions with a device. Returns the name of their record.
    pub(crate) fn forget_sessions(&mut self, user: &[u8], device: &DeviceIdentity) -> String {
        let peer = to_peer_device(user, device);
        self.ratchets.remove(&peer);
        record_name(&peer)
    }

    /// Returns what has changed since the last call, for the device's database.
    pub fn take_changes(&mut self) -> Vec<StoredRecord> {
        let mut records = Vec::new();
        if std::mem::take(&mut self.is_account_changed) {
            let account = serde_json::to_vec(&(self.device, self.account.pickle()));
            records.push(StoredRecord { name: ACCOUNT.to_owned(), value: expect_json(account) });
        }
        for peer in std::mem::take(&mut self.changed_ratchets) {
            let Some(ratchets) = self.ratchets.get(&peer) else { continue };
            let value = expect_json(serde_json::to_vec(&(&peer, ratchets.to_stored())));
            records.push(StoredRecord { name: record_name(&peer), value });
        }
        records
    }

    /// Restores a keyring from its stored records.
    ///
    /// # Errors
    /// When a record is damaged or missing.
    pub fn restore(
        records: impl IntoIterator<Item = StoredRecord>,
    ) -> Result<Self, StoredStateError> {
        let mut account = None;
        let mut ratchets = HashMap::new();
        for StoredRecord { name, value } in records {
            let damaged = |_| StoredStateError::Damaged { name: name.clone() };
            if name == ACCOUNT {
                let stored: (u16, AccountPickle) =
                    serde_json::from_slice(&value).map_err(damaged)?;
                account = Some(stored);
            } else {
                let (peer, stored): (PeerDevice, StoredRatchets) =
                    serde_json::from_slice(&value).map_err(damaged)?;
                ratchets.insert(peer, Ratchets::from_stored(stored));
            }
        }
        let (device, account) = account.ok_or(StoredStateError::NoAccount)?;
        Ok(Self {
            device,
            account: Account::from_pickle(account),
            signal_cipher: OnceLock::new(),
            ratchets,
            is_account_changed: false,
            changed_ratchets: HashSet::new(),
        })
    }
}

/// Selects the audited version of Olm, the ratchet protocol. Its message authentication code has
/// only 8 bytes. This suffices, because the content has its own authentication tag of 16 bytes.
const CONFIG: SessionConfig = SessionConfig::version_1();

/// The name of the record with the device's own keys. Names of other records begin with `peer-`.
const ACCOUNT: &str = "account";

fn to_peer_device(user: &[u8], device: &DeviceIdentity) -> PeerDevice {
    (user.to_vec(), device.device, device.agreement_key.to_bytes())
}

fn record_name((user, device, key): &PeerDevice) -> String {
    format!("peer-{}-{device}-{}", hex(user), hex(&key[..8]))
}

fn expect_json(json: serde_json::Result<Vec<u8>>) -> Vec<u8> {
    json.expect("keys and numbers can always be written as JSON")
}

/// Decrypts the content, and checks that it is for this user or written by this user.
fn open_content(
    envelope: &Envelope,
    header: &MessageHeader<'_>,
    decrypted: &DecryptedPayload,
    own_user: &[u8],
) -> Result<OpenedContent, OpenError> {
    let key = ContentKey::from_bytes(&decrypted.plaintext).ok_or(OpenError::Content)?;
    let opened = envelope.open(header, &key)?;
    let is_for_user = opened.0.to_user == own_user || header.from_user == own_user;
    if is_for_user { Ok(opened) } else { Err(OpenError::Forged) }
}

fn to_open_error(error: &SessionCreationError) -> OpenError {
    match error {
        // The one-time key was used before, or the fallback key was replaced more than once.
        SessionCreationError::MissingOneTimeKey(_) => OpenError::NoSession,
        // Thousands of messages before this one were lost.
        SessionCreationError::Decryption(DecryptionError::TooBigMessageGap(..)) => {
            OpenError::NoSession
        }
        SessionCreationError::MismatchedIdentityKey(..) => OpenError::OtherDevice,
        _ => OpenError::Forged,
    }
}
