//! The result of locating many users, and a fast encoder for it.
//!
//! Sessions are copied from the shard's map, 40 bytes each, and
//! encoded directly. This avoids the lists and strings of the generated message types. A test
//! checks that the bytes equal those of the generated code.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint, message},
};
use switchboard_api::v1::{GatewayName, ItemStatus, LocateResponse, locate_response};
use switchboard_engine::{DeviceSessions, MetaState, SessionRecord};

use crate::convert;

/// The result for one user.
#[derive(Clone, Debug)]
pub(super) enum UserSessions {
    /// The user was not looked up.
    Refused(ItemStatus),
    /// This node looked the user up.
    Devices(DeviceSessions),
    /// Another node did.
    Response(locate_response::Result),
}

impl Default for UserSessions {
    fn default() -> Self {
        Self::Refused(ItemStatus::Unavailable)
    }
}

impl UserSessions {
    fn into_locate_result(self, user: &Bytes) -> locate_response::Result {
        match self {
            Self::Refused(status) => {
                locate_response::Result { status: status.into(), ..Default::default() }
            }
            Self::Devices(devices) => {
                let sessions = connected(&devices).map(|(device, it)| it.to_session(user, device));
                locate_response::Result {
                    status: ItemStatus::Ok.into(),
                    sessions: sessions.map(convert::session_info).collect(),
                    devices: devices.iter().map(|(device, _)| u32::from(*device)).collect(),
                }
            }
            Self::Response(result) => result,
        }
    }

    /// Calls `visit` with the gateway and the incarnation of each session.
    fn visit_gateways(&self, mut visit: impl FnMut(u32, u64)) {
        match self {
            Self::Refused(_) => {}
            Self::Devices(devices) => {
                connected(devices).for_each(|(_, it)| visit(it.gateway_id, it.incarnation));
            }
            Self::Response(result) => {
                result.sessions.iter().for_each(|it| visit(it.gateway_id, it.incarnation));
            }
        }
    }

    fn encoded_len(&self, user: &Bytes) -> usize {
        match self {
            Self::Refused(status) => varint_field_len(*status as u64),
            Self::Devices(devices) => {
                let sessions = connected(devices).map(|(device, it)| session_len(it, user, device));
                varint_field_len(ItemStatus::Ok as u64)
                    + sessions.map(nested_field_len).sum::<usize>()
                    + nested_field_len(numbers_len(devices))
            }
            Self::Response(result) => result.encoded_len(),
        }
    }

    fn encode(&self, user: &Bytes, out: &mut BytesMut) {
        match self {
            Self::Refused(status) => put_varint(STATUS, *status as u64, out),
            Self::Devices(devices) => {
                put_varint(STATUS, ItemStatus::Ok as u64, out);
                for (device, session) in connected(devices) {
                    put_nested_header(SESSIONS, session_len(session, user, device), out);
                    put_session(session, user, device, out);
                }
                // Protobuf would omit an empty list, but every user has a device.
                put_nested_header(DEVICES, numbers_len(devices), out);
                devices.iter().for_each(|(device, _)| encode_varint(u64::from(*device), out));
            }
            Self::Response(result) => result.encode_raw(out),
        }
    }
}

/// The results for all users of a request, in their order.
pub struct LocateResults {
    users: Vec<Bytes>,
    located: Vec<UserSessions>,
    staleness_ms: u64,
    gateways: Vec<GatewayName>,
}

impl LocateResults {
    pub(super) fn new(users: Vec<Bytes>, located: Vec<UserSessions>, staleness_ms: u64) -> Self {
        Self { users, located, staleness_ms, gateways: Vec::new() }
    }

    /// The result of a request that was refused as a whole.
    pub(super) fn refused(users: Vec<Bytes>, status: ItemStatus) -> Self {
        let located = vec![UserSessions::Refused(status); users.len()];
        Self::new(users, located, 0)
    }

    /// Names each gateway of the sessions once, also of those that other nodes have looked up.
    pub(super) fn add_gateway_names(&mut self, meta: &MetaState) {
        let mut incarnations = BTreeMap::new();
        for located in &self.located {
            located.visit_gateways(|gateway_id, incarnation| {
                incarnations.insert(gateway_id, incarnation);
            });
        }
        for (gateway_id, incarnation) in incarnations {
            let name = match meta.gateway(gateway_id) {
                Some(gateway) => gateway.name.clone(),
                // Another cell reports only the addresses of its gateways.
                None if meta.gateway_address(gateway_id, incarnation).is_some() => String::new(),
                None => continue,
            };
            self.gateways.push(GatewayName { gateway_id, name });
        }
    }

    pub fn into_response(self) -> LocateResponse {
        let results = self.located.into_iter().zip(&self.users);
        LocateResponse {
            results: results.map(|(located, user)| located.into_locate_result(user)).collect(),
            staleness_ms: self.staleness_ms,
            gateways: self.gateways,
        }
    }

    /// Encodes the same message as [`Self::into_response`].
    pub(crate) fn encode(&self) -> Bytes {
        let each = || self.located.iter().zip(&self.users);
        let lens: Vec<usize> = each().map(|(located, user)| located.encoded_len(user)).collect();
        let results: usize = lens.iter().map(|len| nested_field_len(*len)).sum();
        let gateways = message::encoded_len_repeated(GATEWAYS, &self.gateways);
        let mut out =
            BytesMut::with_capacity(results + varint_field_len(self.staleness_ms) + gateways);
        for ((located, user), len) in each().zip(lens) {
            put_nested_header(RESULTS, len, &mut out);
            located.encode(user, &mut out);
        }
        put_varint(STALENESS_MS, self.staleness_ms, &mut out);
        message::encode_repeated(GATEWAYS, &self.gateways, &mut out);
        out.freeze()
    }
}

// Field numbers in LocateResponse, its Result, SessionInfo and DeviceRef.
const RESULTS: u32 = 1;
const STALENESS_MS: u32 = 2;
const GATEWAYS: u32 = 3;
const STATUS: u32 = 1;
const SESSIONS: u32 = 2;
const DEVICES: u32 = 3;
const SESSION_DEVICE: u32 = 1;
const DEVICE_USER: u32 = 1;
const DEVICE_NUMBER: u32 = 2;

/// Returns the session's integer fields as `(field number, value)` pairs, in field order.
fn session_integers(session: &SessionRecord) -> [(u32, u64); 5] {
    [
        (2, u64::from(session.gateway_id)),
        (3, session.incarnation),
        (4, session.connection_id),
        (5, session.epoch),
        (6, session.connected_at_ms),
    ]
}

fn connected(devices: &DeviceSessions) -> impl Iterator<Item = (u16, &SessionRecord)> {
    devices.iter().filter_map(|(device, session)| Some((*device, session.as_ref()?)))
}

fn numbers_len(devices: &DeviceSessions) -> usize {
    devices.iter().map(|(device, _)| encoded_len_varint(u64::from(*device))).sum()
}

fn device_len(user: &Bytes, device: u16) -> usize {
    nested_field_len(user.len()) + varint_field_len(u64::from(device))
}

fn session_len(session: &SessionRecord, user: &Bytes, device: u16) -> usize {
    let integers = session_integers(session).into_iter().map(|(_, value)| varint_field_len(value));
    nested_field_len(device_len(user, device)) + integers.sum::<usize>()
}

fn put_session(session: &SessionRecord, user: &Bytes, device: u16, out: &mut BytesMut) {
    put_nested_header(SESSION_DEVICE, device_len(user, device), out);
    // Protobuf would omit an empty user, but validation has refused empty users.
    put_nested_header(DEVICE_USER, user.len(), out);
    out.put_slice(user);
    put_varint(DEVICE_NUMBER, u64::from(device), out);
    for (field, value) in session_integers(session) {
        put_varint(field, value, out);
    }
}

/// Returns the encoded length of an integer field, including its key. The key takes one byte,
/// because all field numbers are below 16. Protobuf omits fields whose value is zero.
fn varint_field_len(value: u64) -> usize {
    if value == 0 { 0 } else { 1 + encoded_len_varint(value) }
}

fn nested_field_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

fn put_varint(field: u32, value: u64, out: &mut BytesMut) {
    if value != 0 {
        encode_key(field, WireType::Varint, out);
        encode_varint(value, out);
    }
}

/// Writes the key and length of a nested message of `len` bytes.
fn put_nested_header(field: u32, len: usize, out: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{DeviceRef, SessionInfo};

    use super::*;

    fn session(number: u64) -> SessionRecord {
        SessionRecord {
            gateway_id: number as u32,
            incarnation: number.wrapping_mul(3),
            connection_id: number.wrapping_mul(number),
            epoch: number << 24,
            connected_at_ms: 1_700_000_000_000 ^ number,
        }
    }

    fn primary_only(session: Option<SessionRecord>) -> UserSessions {
        UserSessions::Devices([(1, session)][..].into())
    }

    fn several_devices() -> locate_response::Result {
        let device = Some(DeviceRef { user: "carol".into(), device: 7 });
        let sessions = vec![SessionInfo { device, epoch: 9, ..Default::default() }; 2];
        locate_response::Result { status: 0, sessions, devices: vec![1, 7, 300] }
    }

    fn located_users(staleness_ms: u64) -> LocateResults {
        let numbers = [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX];
        let mut located: Vec<UserSessions> =
            numbers.map(|number| primary_only(Some(session(number)))).to_vec();
        located.push(primary_only(None));
        let devices = [(1, None), (128, Some(session(5))), (u16::MAX, Some(session(6)))];
        located.push(UserSessions::Devices(devices[..].into()));
        located.push(UserSessions::Response(several_devices()));
        for status in [ItemStatus::Ok, ItemStatus::Unavailable, ItemStatus::Invalid] {
            located.push(UserSessions::Refused(status));
        }
        // User ids range from 1 byte to the maximum length, to cover many sizes of nested messages.
        let users = (0..located.len()).map(|n| Bytes::from(vec![b'u'; 1 + n * 63 / 13])).collect();
        let name = |gateway_id, name: &str| GatewayName { gateway_id, name: name.to_owned() };
        let gateways = vec![name(1, "edge"), name(u32::MAX, "")];
        LocateResults { users, located, staleness_ms, gateways }
    }

    #[test]
    fn the_encoder_writes_the_bytes_of_the_generated_code() {
        for staleness_ms in [0, 1, 127, 128, u64::MAX] {
            let encoded = located_users(staleness_ms).encode();
            assert_eq!(encoded, located_users(staleness_ms).into_response().encode_to_vec());
        }
        let empty = LocateResults::new(Vec::new(), Vec::new(), 0);
        assert!(empty.encode().is_empty());
    }

    #[test]
    fn a_thousand_sessions_are_decoded_as_they_were_encoded() {
        let users: Vec<Bytes> = (0..1_024).map(|n| Bytes::from(format!("user-{n}"))).collect();
        let located = (0..1_024).map(|n| primary_only(Some(session(n)))).collect();
        let located_users = LocateResults::new(users, located, 3);
        let read = LocateResponse::decode(located_users.encode()).unwrap();
        assert_eq!(read, located_users.into_response());
    }
}
