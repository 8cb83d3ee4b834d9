//! The results of one look-up. In memory, a user has the same bytes as in the packed reply. The byte
//! table is in `docs/protocol.md`.

use std::{fmt, ops::Range};

use bytes::{Buf as _, Bytes};

use super::MalformedLocate;
use crate::v1::{DeviceRef, ItemStatus, LocateResponse, SessionInfo, locate_response};

/// A user's row begins with its status and its number of devices.
const HEAD_BYTES: usize = 4;
const DEVICE_BYTES: usize = 40;
/// A gateway begins with its id and the length of its name.
const GATEWAY_HEAD_BYTES: usize = 6;

/// The live session of a device. The fields are those of [`SessionInfo`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocatedSession {
    /// The gateway that holds the connection.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// The gateway's number for the connection.
    pub connection_id: u64,
    /// The fencing token of the session.
    pub epoch: u64,
    /// Time of the claim, Unix milliseconds.
    pub connected_at_ms: u64,
}

/// A registered device of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocatedDevice {
    /// The primary device has the number 1.
    pub number: u16,
    /// `None` if the device is offline.
    pub session: Option<LocatedSession>,
}

impl LocatedDevice {
    #[inline]
    fn pack(self) -> [u8; DEVICE_BYTES] {
        let mut bytes = [0; DEVICE_BYTES];
        bytes[..2].copy_from_slice(&self.number.to_le_bytes());
        if let Some(session) = self.session {
            bytes[2] = 1;
            bytes[4..8].copy_from_slice(&session.gateway_id.to_le_bytes());
            bytes[8..16].copy_from_slice(&session.incarnation.to_le_bytes());
            bytes[16..24].copy_from_slice(&session.connection_id.to_le_bytes());
            bytes[24..32].copy_from_slice(&session.epoch.to_le_bytes());
            bytes[32..].copy_from_slice(&session.connected_at_ms.to_le_bytes());
        }
        bytes
    }

    #[inline]
    fn unpack(bytes: &[u8; DEVICE_BYTES]) -> Self {
        let number = u16::from_le_bytes([bytes[0], bytes[1]]);
        let is_connected = bytes[2] & 1 == 1;
        let (words, _) = bytes.as_chunks();
        let session = LocatedSession {
            gateway_id: u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
            incarnation: u64::from_le_bytes(words[1]),
            connection_id: u64::from_le_bytes(words[2]),
            epoch: u64::from_le_bytes(words[3]),
            connected_at_ms: u64::from_le_bytes(words[4]),
        };
        Self { number, session: is_connected.then_some(session) }
    }
}

/// The result for one user, borrowed from its reply.
#[derive(Clone, Copy)]
pub struct LocatedUser<'a> {
    row: &'a [u8],
    reply: &'a LocateReply,
}

impl<'a> LocatedUser<'a> {
    /// A user has devices only with the status `Ok`.
    #[inline]
    #[must_use]
    pub fn status(self) -> ItemStatus {
        let number = u16::from_le_bytes([self.row[0], self.row[1]]);
        // The status of a later release must not pass for "offline".
        ItemStatus::try_from(i32::from(number)).unwrap_or(ItemStatus::Unavailable)
    }

    /// All registered devices, by ascending number.
    #[inline]
    pub fn devices(self) -> impl ExactSizeIterator<Item = LocatedDevice> + use<'a> {
        let (devices, _) = self.row[HEAD_BYTES..].as_chunks();
        devices.iter().map(LocatedDevice::unpack)
    }

    /// The number and the session of each connected device.
    #[inline]
    pub fn sessions(self) -> impl Iterator<Item = (u16, LocatedSession)> + use<'a> {
        self.devices().filter_map(|device| Some((device.number, device.session?)))
    }

    /// The name of a session's gateway. Empty for a gateway of another cell. `None` if the node has
    /// not heard of the gateway yet.
    #[inline]
    #[must_use]
    pub fn gateway_name(self, session: &LocatedSession) -> Option<&'a str> {
        let gateways = &self.reply.gateways;
        let index = gateways.binary_search_by_key(&session.gateway_id, |it| it.id).ok()?;
        self.reply.names.get(gateways[index].name.clone())
    }

    /// Builds the plain form of the result. `user` is the name that was looked up.
    #[must_use]
    pub fn to_result(self, user: &Bytes) -> locate_response::Result {
        let mut sessions = Vec::with_capacity(self.sessions().count());
        for (number, session) in self.sessions() {
            sessions.push(SessionInfo {
                device: Some(DeviceRef { user: user.clone(), device: number.into() }),
                gateway_id: session.gateway_id,
                incarnation: session.incarnation,
                connection_id: session.connection_id,
                epoch: session.epoch,
                connected_at_ms: session.connected_at_ms,
            });
        }
        let devices = self.devices().map(|device| u32::from(device.number)).collect();
        locate_response::Result { status: self.status().into(), sessions, devices }
    }
}

impl fmt::Debug for LocatedUser<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ", self.status())?;
        f.debug_list().entries(self.devices()).finish()
    }
}

#[derive(Clone, Debug)]
struct ReplyGateway {
    id: u32,
    /// Where the gateway's name is in `LocateReply::names`.
    name: Range<usize>,
}

/// The results for all users of one `Locate` request.
#[derive(Clone, Debug, Default)]
pub struct LocateReply {
    /// The rows of the users, in the order in which they were written.
    rows: Vec<u8>,
    /// Where each user's row is, in the order of the request.
    users: Vec<Range<usize>>,
    /// By ascending id.
    gateways: Vec<ReplyGateway>,
    names: String,
    /// An upper bound on the age of the data; 0 for LEASE and LINEARIZABLE.
    pub staleness_ms: u64,
}

impl LocateReply {
    /// Reads the response to a request for `users` users, packed or plain.
    pub fn from_response(response: LocateResponse, users: usize) -> Result<Self, MalformedLocate> {
        let staleness_ms = response.staleness_ms;
        let reply = if response.packed.is_empty() {
            Self::from_plain(response, users)?
        } else {
            Self::unpack(&response.packed, users)?
        };
        Ok(Self { staleness_ms, ..reply })
    }

    fn from_plain(mut response: LocateResponse, users: usize) -> Result<Self, MalformedLocate> {
        check_count(users, response.results.len())?;
        let mut reply = Self::with_status(ItemStatus::Unavailable, users);
        for (position, result) in response.results.iter().enumerate() {
            match ItemStatus::try_from(result.status) {
                Ok(ItemStatus::Ok) => reply.set_devices(position, list_devices(result)?),
                Ok(status) => reply.set_status(position, status),
                Err(_) => {}
            }
        }
        response.gateways.sort_by_key(|gateway| gateway.gateway_id);
        response.gateways.dedup_by_key(|gateway| gateway.gateway_id);
        for gateway in &response.gateways {
            if gateway.name.len() > usize::from(u16::MAX) {
                return Err(MalformedLocate::InvalidField("gateway name"));
            }
            reply.add_gateway(gateway.gateway_id, &gateway.name);
        }
        Ok(reply)
    }

    fn unpack(mut packed: &[u8], users: usize) -> Result<Self, MalformedLocate> {
        let results = take_bytes(&mut packed, 4)?.get_u32_le();
        check_count(users, results as usize)?;
        let mut reply = Self { users: Vec::with_capacity(users), ..Self::default() };
        let mut rest = packed;
        let mut start = 0;
        for _ in 0..users {
            let head = take_bytes(&mut rest, HEAD_BYTES)?;
            let devices = usize::from(u16::from_le_bytes([head[2], head[3]]));
            take_bytes(&mut rest, devices * DEVICE_BYTES)?;
            let is_ok = head[..2] == [0, 0];
            if !is_ok && devices > 0 {
                return Err(MalformedLocate::InvalidField("number of devices"));
            }
            let end = packed.len() - rest.len();
            reply.users.push(start..end);
            start = end;
        }
        reply.rows = packed[..start].to_vec();
        reply.unpack_gateways(rest)?;
        Ok(reply)
    }

    fn unpack_gateways(&mut self, mut packed: &[u8]) -> Result<(), MalformedLocate> {
        let count = take_bytes(&mut packed, 4)?.get_u32_le();
        self.names.reserve(packed.len());
        for _ in 0..count {
            let mut head = take_bytes(&mut packed, GATEWAY_HEAD_BYTES)?;
            let id = head.get_u32_le();
            let name = take_bytes(&mut packed, head.get_u16_le().into())?;
            let Ok(name) = str::from_utf8(name) else {
                return Err(MalformedLocate::InvalidField("gateway name"));
            };
            if self.gateways.last().is_some_and(|last| last.id >= id) {
                return Err(MalformedLocate::InvalidField("order of gateways"));
            }
            self.add_gateway(id, name);
        }
        if !packed.is_empty() {
            return Err(MalformedLocate::InvalidField("length"));
        }
        Ok(())
    }

    /// The user at this position of the request.
    ///
    /// # Panics
    /// If the request had no such position.
    #[inline]
    #[must_use]
    pub fn user(&self, position: usize) -> LocatedUser<'_> {
        LocatedUser { row: &self.rows[self.users[position].clone()], reply: self }
    }

    /// All users, in the order of the request.
    #[inline]
    pub fn users(&self) -> impl ExactSizeIterator<Item = LocatedUser<'_>> {
        (0..self.users.len()).map(|position| self.user(position))
    }

    pub(super) fn gateways(&self) -> impl Iterator<Item = (u32, &str)> {
        self.gateways.iter().map(|gateway| (gateway.id, &self.names[gateway.name.clone()]))
    }
}

/// How a node builds a reply. It may answer the users in any order, and a user more than once.
#[doc(hidden)]
impl LocateReply {
    /// A reply in which all users have `status` until they get a result.
    #[must_use]
    pub fn with_status(status: ItemStatus, users: usize) -> Self {
        let mut rows = Vec::with_capacity(HEAD_BYTES + users * (HEAD_BYTES + DEVICE_BYTES));
        rows.extend_from_slice(&pack_head(status, 0));
        Self { rows, users: vec![0..HEAD_BYTES; users], ..Self::default() }
    }

    pub fn set_status(&mut self, position: usize, status: ItemStatus) {
        self.set_row(position, &pack_head(status, 0));
    }

    pub fn copy_user(&mut self, position: usize, user: LocatedUser<'_>) {
        self.set_row(position, user.row);
    }

    fn set_row(&mut self, position: usize, row: &[u8]) {
        let start = self.rows.len();
        self.rows.extend_from_slice(row);
        self.users[position] = start..self.rows.len();
    }

    #[inline]
    pub fn set_devices(
        &mut self,
        position: usize,
        devices: impl IntoIterator<Item = LocatedDevice, IntoIter: ExactSizeIterator>,
    ) {
        let devices = devices.into_iter();
        let start = self.rows.len();
        // The count fits, because each device has its own number from 1 to `u16::MAX`.
        self.rows.extend_from_slice(&pack_head(ItemStatus::Ok, devices.len() as u16));
        for device in devices {
            self.rows.extend_from_slice(&device.pack());
        }
        self.users[position] = start..self.rows.len();
    }

    /// Gateways must be added by ascending id.
    pub fn add_gateway(&mut self, id: u32, name: &str) {
        let start = self.names.len();
        self.names.push_str(name);
        self.gateways.push(ReplyGateway { id, name: start..self.names.len() });
    }

    #[must_use]
    pub fn to_packed_response(&self) -> LocateResponse {
        let mut packed = Vec::with_capacity(self.packed_len());
        self.pack_into(&mut packed);
        let staleness_ms = self.staleness_ms;
        LocateResponse { packed: packed.into(), staleness_ms, ..LocateResponse::default() }
    }

    pub(super) fn packed_len(&self) -> usize {
        let user_bytes: usize = self.users.iter().map(Range::len).sum();
        let gateway_bytes = self.gateways.len() * GATEWAY_HEAD_BYTES + self.names.len();
        2 * size_of::<u32>() + user_bytes + gateway_bytes
    }

    pub(super) fn pack_into(&self, packed: &mut Vec<u8>) {
        packed.extend_from_slice(&(self.users.len() as u32).to_le_bytes());
        for user in self.users() {
            packed.extend_from_slice(user.row);
        }
        packed.extend_from_slice(&(self.gateways.len() as u32).to_le_bytes());
        for (id, name) in self.gateways() {
            packed.extend_from_slice(&id.to_le_bytes());
            packed.extend_from_slice(&(name.len() as u16).to_le_bytes());
            packed.extend_from_slice(name.as_bytes());
        }
    }

    /// `users` are the names of the request.
    #[must_use]
    pub fn to_results(&self, users: &[Bytes]) -> Vec<locate_response::Result> {
        self.users().zip(users).map(|(user, name)| user.to_result(name)).collect()
    }
}

#[inline]
fn pack_head(status: ItemStatus, devices: u16) -> [u8; HEAD_BYTES] {
    let [low, high] = devices.to_le_bytes();
    [status as u8, 0, low, high]
}

pub(super) fn take_bytes<'a>(from: &mut &'a [u8], len: usize) -> Result<&'a [u8], MalformedLocate> {
    match from.split_off(..len) {
        Some(taken) => Ok(taken),
        None => Err(MalformedLocate::Truncated),
    }
}

fn check_count(users: usize, results: usize) -> Result<(), MalformedLocate> {
    if users == results { Ok(()) } else { Err(MalformedLocate::ResultCount { users, results }) }
}

/// Joins the two lists of a plain result.
fn list_devices(result: &locate_response::Result) -> Result<Vec<LocatedDevice>, MalformedLocate> {
    let mut devices = Vec::with_capacity(result.sessions.len() + result.devices.len());
    for info in &result.sessions {
        let session = LocatedSession {
            gateway_id: info.gateway_id,
            incarnation: info.incarnation,
            connection_id: info.connection_id,
            epoch: info.epoch,
            connected_at_ms: info.connected_at_ms,
        };
        let number = info.device.as_ref().map_or(0, |device| device.device);
        devices.push(LocatedDevice { number: check_number(number)?, session: Some(session) });
    }
    for number in &result.devices {
        devices.push(LocatedDevice { number: check_number(*number)?, session: None });
    }
    // The sort is stable, so a device that is in both lists keeps its session.
    devices.sort_by_key(|device| device.number);
    devices.dedup_by_key(|device| device.number);
    Ok(devices)
}

fn check_number(device: u32) -> Result<u16, MalformedLocate> {
    match u16::try_from(device) {
        Ok(number @ 1..) => Ok(number),
        _ => Err(MalformedLocate::InvalidField("device number")),
    }
}
