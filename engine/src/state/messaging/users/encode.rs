//! The encoding of a user in checkpoints and exports, and for the state hash.
//!
//! Checkpoints include the location of each message. Exports and the state hash do not, because
//! locations differ between replicas. Everything else must be equal on all replicas.
//!
//! The decoder checks every field: the bytes may come from a damaged disk or from a peer.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    DeviceKeys, DeviceRecord, Mailbox, MailboxHistory, MessageLocation, QueuedMessage,
    SessionRecord, StoredDeviceList, UserRecord, queued_message::MessageFields,
};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_bytes_with_u16_len, put_count},
    command::{
        PRIMARY_DEVICE,
        device_keys::{decode_device_numbers, encode_device_numbers},
    },
    limits::{DEVICE_LIST_BYTES_MAX, PUSH_TOKEN_BYTES_MAX},
};

// Flags of a device, in its first byte.
const HAS_SESSION: u8 = 1;
const HAS_PUSH_TOKEN: u8 = 2;
const HAS_MESSAGES: u8 = 4;
/// Set if the device's last-seen time is encoded. Without this flag, the device was last seen when
/// its session began.
const HAS_LAST_SEEN: u8 = 8;
/// The user was erased while the device had a session.
const IS_ERASED: u8 = 16;
const HAS_KEYS: u8 = 32;
/// Set only together with `HAS_KEYS`, and only if the history is not all zeros.
const HAS_HISTORY: u8 = 64;
/// Never set for the primary device. So these flags always follow [`SEVERAL_DEVICES`], and cannot be
/// taken for one of the markers below. A tab without a session has an expiry.
const IS_TAB: u8 = 128;
/// This byte replaces the flags if the user has devices other than the primary one. A count
/// follows, then the number, flags and fields of each device.
const SEVERAL_DEVICES: u8 = 0x80;
/// Marks a signed device list. If the user has one, this byte and the list precede all other
/// fields.
const HAS_DEVICE_LIST: u8 = 0x81;
/// Marks the numbers of the listed devices. They follow the signed list.
const HAS_LISTED_DEVICES: u8 = 0x82;
/// Marks the numbers of the devices whose sessions are revoked. They follow the list.
const HAS_REVOKED_SESSIONS: u8 = 0x83;
/// Marks a user whose primary device is unused. It comes just before the devices.
const IS_PRIMARY_UNUSED: u8 = 0x84;

const SESSION_BYTES: usize = 4 * 8 + 4;
const LOCATION_BYTES: usize = 8;

/// Called for each encoded message, with the offset of its location field in the output.
pub(crate) type LocationCallback<'a> = &'a mut dyn FnMut(&QueuedMessage, usize);

/// Appends a user. Locations of messages are encoded only if there is a callback.
///
/// A location in the log is encoded as zeros, because the log may be purged after the checkpoint.
/// The caller copies these messages to body files and then writes their new location with
/// [`put_location`].
pub(crate) fn encode_user(
    out: &mut BytesMut,
    name: &[u8],
    user: &UserRecord<'_>,
    mut on_location: Option<LocationCallback<'_>>,
) {
    put_bytes_with_u8_len(out, name);
    if let Some(list) = &user.device_list {
        out.put_u8(HAS_DEVICE_LIST);
        out.put_u64_le(list.version);
        put_bytes_with_u16_len(out, &list.signed);
        if let Some(devices) = &list.devices {
            out.put_u8(HAS_LISTED_DEVICES);
            encode_device_numbers(out, devices);
        }
    }
    if user.devices.iter().any(|device| device.is_revoked) {
        let revoked = user.devices.iter().filter(|device| device.is_revoked);
        out.put_u8(HAS_REVOKED_SESSIONS);
        encode_device_numbers(out, &Vec::from_iter(revoked.map(|device| device.number)));
    }
    if user.is_primary_unused {
        out.put_u8(IS_PRIMARY_UNUSED);
    }
    if let [device] = &user.devices[..]
        && device.number == PRIMARY_DEVICE
    {
        return encode_device(out, device, &mut on_location);
    }
    out.put_u8(SEVERAL_DEVICES);
    put_count(out, user.devices.len());
    for device in &user.devices {
        out.put_u16_le(device.number);
        encode_device(out, device, &mut on_location);
    }
}

fn encode_device(
    out: &mut BytesMut,
    device: &DeviceRecord<'_>,
    on_location: &mut Option<LocationCallback<'_>>,
) {
    let connected_at_ms = device.session.map(|session| session.connected_at_ms);
    let has_last_seen = connected_at_ms != Some(device.last_seen_ms);
    let history = device.keys.as_ref().map(|keys| keys.history);
    let history = history.filter(|history| *history != MailboxHistory::default());
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.put_u8(
        flag(device.session.is_some(), HAS_SESSION)
            | flag(device.push_token.is_some(), HAS_PUSH_TOKEN)
            | flag(!device.mailbox.is_empty(), HAS_MESSAGES)
            | flag(has_last_seen, HAS_LAST_SEEN)
            | flag(device.is_erased, IS_ERASED)
            | flag(device.keys.is_some(), HAS_KEYS)
            | flag(history.is_some(), HAS_HISTORY)
            | flag(device.is_tab, IS_TAB),
    );
    if let Some(session) = &device.session {
        let SessionRecord { epoch, connection_id, connected_at_ms, incarnation, gateway_id } =
            *session;
        let words = [epoch, connection_id, connected_at_ms, incarnation, gateway_id.into()];
        out.extend_from_slice(&words.map(u64::to_le_bytes).as_flattened()[..SESSION_BYTES]);
    }
    if has_last_seen {
        out.put_u64_le(device.last_seen_ms);
    }
    if let Some(at_ms) = device.tab_expiry_ms {
        out.put_u64_le(at_ms);
    }
    if let Some(token) = &device.push_token {
        put_bytes_with_u16_len(out, token);
    }
    if !device.mailbox.is_empty() {
        put_count(out, device.mailbox.len());
        for message in device.mailbox.iter() {
            encode_message(out, message, on_location);
        }
    }
    if let Some(keys) = &device.keys {
        keys.encode_claims(out);
        encode_message(out, &keys.record, on_location);
    }
    if let Some(history) = history {
        out.put_u32_le(history.losses);
        out.put_u64_le(history.acknowledged_epoch);
        out.put_u64_le(history.acknowledged_seq);
    }
}

fn encode_message(
    out: &mut BytesMut,
    message: &QueuedMessage,
    on_location: &mut Option<LocationCallback<'_>>,
) {
    out.put_u64_le(message.seq());
    out.put_u64_le(message.prev_seq());
    out.put_u64_le(message.expires_at_ms());
    out.put_u32_le(message.ttl_ms);
    out.put_u32_le(message.crc);
    out.put_u32_le(message.shape());
    if let Some(on_location) = on_location {
        on_location(message, out.len());
        out.extend_from_slice(&encode_location(message.location()));
    }
}

fn encode_location(location: MessageLocation) -> [u8; LOCATION_BYTES] {
    let (file, offset) = match location {
        MessageLocation::InLog { .. } => (0, 0),
        MessageLocation::InBodyFile { file, offset } => (file, offset),
        MessageLocation::Expired => (u32::MAX, 0),
    };
    (u64::from(offset) << u32::BITS | u64::from(file)).to_le_bytes()
}

/// Overwrites a location at the offset that [`encode_user`] gave to its callback.
pub(crate) fn put_location(bytes: &mut BytesMut, offset: usize, location: MessageLocation) {
    if let Some(bytes) = bytes.get_mut(offset..offset + LOCATION_BYTES) {
        bytes.copy_from_slice(&encode_location(location));
    }
}

/// Parameters for decoding users.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UserDecodeContext {
    /// Whether the encoding contains message locations. If false, each message gets the location
    /// `Expired`, until the caller sets the real one.
    pub(crate) has_locations: bool,
    /// The highest valid epoch and seq.
    pub(crate) last_position: u64,
}

/// A decoded user.
#[derive(Debug)]
pub(crate) enum DecodedUser<'a> {
    /// A frequent case, decoded without a [`UserRecord`]: the primary device is connected, was last
    /// seen at the beginning of its session, and has nothing else. There is no other device.
    Online(&'a SessionRecord),
    /// Any other user.
    Other(&'a mut UserRecord<'static>),
}

impl DecodedUser<'_> {
    pub(crate) fn into_record(self) -> UserRecord<'static> {
        match self {
            Self::Online(session) => {
                let mut device = DeviceRecord::new(PRIMARY_DEVICE);
                device.session = Some(*session);
                device.last_seen_ms = session.connected_at_ms;
                UserRecord { devices: vec![device], ..UserRecord::default() }
            }
            Self::Other(user) => std::mem::take(user),
        }
    }
}

/// Decodes users until the end of the bytes, and calls `on_user` with the name and content of each.
pub(crate) fn decode_users(
    bytes: &Bytes,
    context: UserDecodeContext,
    mut on_user: impl FnMut(&[u8], DecodedUser<'_>),
) -> Result<(), DecodeError> {
    let mut reader = ByteReader::new(bytes.clone());
    let mut user = UserRecord::default();
    while reader.remaining() > 0 {
        let name = bytes.get(reader.range_with_u8_len()?).unwrap_or(&[]);
        let flags = reader.u8()?;
        if flags == HAS_SESSION {
            on_user(name, DecodedUser::Online(&decode_session(&mut reader, context)?));
        } else {
            decode_user(&mut reader, flags, context, &mut user)?;
            on_user(name, DecodedUser::Other(&mut user));
        }
    }
    Ok(())
}

#[inline(always)]
fn decode_session(
    reader: &mut ByteReader,
    context: UserDecodeContext,
) -> Result<SessionRecord, DecodeError> {
    let session = SessionRecord {
        epoch: reader.u64()?,
        connection_id: reader.u64()?,
        connected_at_ms: reader.u64()?,
        incarnation: reader.u64()?,
        gateway_id: reader.u32()?,
    };
    if session.epoch > context.last_position {
        return Err(DecodeError::Range { what: "epoch", at: reader.offset() });
    }
    Ok(session)
}

/// Replaces the content of `user`.
fn decode_user(
    reader: &mut ByteReader,
    mut flags: u8,
    context: UserDecodeContext,
    user: &mut UserRecord<'static>,
) -> Result<(), DecodeError> {
    user.device_list = None;
    user.devices.clear();
    if flags == HAS_DEVICE_LIST {
        let version = reader.u64()?;
        let signed = reader.bytes_with_u16_len("list of devices", DEVICE_LIST_BYTES_MAX)?;
        let mut list = StoredDeviceList { version, signed: signed.to_vec().into(), devices: None };
        flags = reader.u8()?;
        if flags == HAS_LISTED_DEVICES {
            list.devices = Some(decode_device_numbers(reader)?.into());
            flags = reader.u8()?;
        }
        user.device_list = Some(list);
    }
    let mut revoked = Vec::new();
    if flags == HAS_REVOKED_SESSIONS {
        revoked = decode_device_numbers(reader)?;
        flags = reader.u8()?;
    }
    user.is_primary_unused = flags == IS_PRIMARY_UNUSED;
    if user.is_primary_unused {
        flags = reader.u8()?;
    }
    if flags == SEVERAL_DEVICES {
        for _ in 0..reader.count(2 + 1)? {
            let number = reader.u16()?;
            let flags = reader.u8()?;
            decode_device(reader, number, flags, context, &mut user.devices)?;
        }
    } else {
        decode_device(reader, PRIMARY_DEVICE, flags, context, &mut user.devices)?;
    }
    for number in revoked {
        let device = user.devices.iter_mut().find(|it| it.number == number && it.session.is_some());
        let missing = DecodeError::Range { what: "revoked session", at: reader.offset() };
        device.ok_or(missing)?.is_revoked = true;
    }
    if !user.is_valid() {
        return Err(DecodeError::Range { what: "devices", at: reader.offset() });
    }
    Ok(())
}

/// Appends a device to `devices`.
fn decode_device(
    reader: &mut ByteReader,
    number: u16,
    flags: u8,
    context: UserDecodeContext,
    devices: &mut Vec<DeviceRecord<'static>>,
) -> Result<(), DecodeError> {
    let is_erased = flags & IS_ERASED != 0;
    let is_tab = flags & IS_TAB != 0;
    let has_lone_history = flags & (HAS_KEYS | HAS_HISTORY) == HAS_HISTORY;
    let is_ended_tab = is_tab && flags & HAS_SESSION == 0;
    let is_invalid_tab =
        (is_tab && flags & (HAS_KEYS | HAS_PUSH_TOKEN) != 0) || (is_ended_tab && is_erased);
    let is_invalid_primary = number == PRIMARY_DEVICE && (is_erased || is_tab);
    if has_lone_history || is_invalid_tab || is_invalid_primary {
        let at = reader.offset().saturating_sub(1);
        return Err(DecodeError::Tag { what: "device flags", tag: flags, at });
    }
    let device = devices.push_mut(DeviceRecord { is_erased, is_tab, ..DeviceRecord::new(number) });
    if flags & HAS_SESSION != 0 {
        let session = decode_session(reader, context)?;
        device.last_seen_ms = session.connected_at_ms;
        device.session = Some(session);
    }
    if flags & HAS_LAST_SEEN != 0 {
        device.last_seen_ms = reader.u64()?;
    }
    if is_ended_tab {
        let at = reader.offset();
        match reader.u64()? {
            0 => return Err(DecodeError::Range { what: "expiry of a tab", at }),
            at_ms => device.tab_expiry_ms = Some(at_ms),
        }
    }
    if flags & HAS_PUSH_TOKEN != 0 {
        let token = reader.bytes_with_u16_len("push token", PUSH_TOKEN_BYTES_MAX)?;
        device.push_token = Some(token.to_vec().into());
    }
    if flags & HAS_MESSAGES != 0 {
        device.mailbox = Cow::Owned(decode_mailbox(reader, context)?);
    }
    if flags & HAS_KEYS != 0 {
        let mut keys = DeviceKeys::decode(reader, |reader| decode_message(reader, 0, context))?;
        if flags & HAS_HISTORY != 0 {
            keys.history = MailboxHistory {
                losses: reader.u32()?,
                acknowledged_epoch: reader.u64()?,
                acknowledged_seq: reader.u64()?,
            };
        }
        device.keys = Some(keys);
    }
    Ok(())
}

fn decode_mailbox(
    reader: &mut ByteReader,
    context: UserDecodeContext,
) -> Result<Mailbox, DecodeError> {
    let count = reader.count(8 + 8 + 8 + 4 + 4 + 4)?;
    let mut mailbox = Mailbox::default();
    for number in 0..count {
        mailbox.push(decode_message(reader, mailbox.tail(), context)?);
        if number == 1 {
            // Only a mailbox with two or more messages has an array to reserve.
            mailbox.reserve(count - 2);
        }
    }
    Ok(mailbox)
}

/// Decodes a message, whose seq must be above `after_seq`.
fn decode_message(
    reader: &mut ByteReader,
    after_seq: u64,
    context: UserDecodeContext,
) -> Result<QueuedMessage, DecodeError> {
    let fields = MessageFields {
        seq: reader.u64()?,
        prev_seq: reader.u64()?,
        expires_at_ms: reader.u64()?,
        ttl_ms: reader.u32()?,
        crc: reader.u32()?,
        shape: reader.u32()?,
        location: if context.has_locations {
            decode_location(reader)?
        } else {
            MessageLocation::Expired
        },
    };
    let is_valid_seq = fields.seq > after_seq && fields.seq <= context.last_position;
    let message = if is_valid_seq { QueuedMessage::from_fields(fields) } else { None };
    message.ok_or(DecodeError::Range { what: "message", at: reader.offset() })
}

fn decode_location(reader: &mut ByteReader) -> Result<MessageLocation, DecodeError> {
    let at = reader.offset();
    match (reader.u32()?, reader.u32()?) {
        (0, _) => Err(DecodeError::Range { what: "message location", at }),
        (u32::MAX, _) => Ok(MessageLocation::Expired),
        (file, offset) => Ok(MessageLocation::InBodyFile { file, offset }),
    }
}

pub(crate) fn encode_user_count(out: &mut BytesMut, users: u64) {
    out.put_u64_le(users);
}

pub(crate) fn decode_user_count(bytes: Bytes) -> Result<u64, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let users = reader.u64()?;
    reader.expect_end()?;
    Ok(users)
}
