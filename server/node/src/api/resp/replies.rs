//! Encodes replies in RESP2 or RESP3.

use std::{borrow::Cow, fmt::Write as _};

use bytes::{BufMut as _, Bytes, BytesMut};
use switchboard_engine::parse_integer;
use tonic::{Code, Status};

/// The text of an error reply. Clients look at its first word.
#[derive(Clone, Debug)]
pub(super) struct RespError(Cow<'static, str>);

impl RespError {
    pub(super) const SYNTAX: Self = Self(Cow::Borrowed("ERR syntax error"));
    pub(super) const NOT_AN_INTEGER: Self =
        Self(Cow::Borrowed("ERR value is not an integer or out of range"));

    pub(super) fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self(text.into())
    }

    pub(super) fn argument_count(command: &str) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{command}' command"))
    }
}

impl From<Status> for RespError {
    fn from(status: Status) -> Self {
        let kind = if status.code() == Code::Unavailable { "TRYAGAIN" } else { "ERR" };
        Self::new(format!("{kind} {}", status.message()))
    }
}

pub(super) fn parse_number(argument: &[u8]) -> Result<i64, RespError> {
    parse_integer(argument).ok_or(RespError::NOT_AN_INTEGER)
}

/// The start of a client's word, for an error.
pub(super) fn quote(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word.get(..128).unwrap_or(word))
}

#[derive(Debug)]
pub(super) enum RespReply {
    Status(&'static str),
    Error(RespError),
    Integer(i64),
    Bulk(Option<Bytes>),
    /// Text for people.
    Verbatim(String),
    Array(Vec<Self>),
    /// An array whose items follow as replies of their own.
    ArrayHead(usize),
    Map(Vec<(&'static str, Self)>),
}

impl RespReply {
    pub(super) const OK: Self = Self::Status("OK");
    pub(super) const NULL: Self = Self::Bulk(None);

    pub(super) fn text(text: impl Into<Bytes>) -> Self {
        Self::Bulk(Some(text.into()))
    }
}

/// The replies that wait for the socket.
#[derive(Default)]
pub(super) struct ReplyBuffer {
    pub(super) bytes: BytesMut,
    pub(super) is_resp3: bool,
}

impl ReplyBuffer {
    pub(super) fn put(&mut self, reply: &RespReply) {
        match reply {
            RespReply::Status(text) => self.put_line(b'+', text),
            // A line break from a client's word would begin another reply.
            RespReply::Error(error) => self.put_line(b'-', &error.0.replace(char::is_control, " ")),
            RespReply::Integer(number) => self.put_number(b':', *number),
            RespReply::Bulk(data) => self.put_bulk(data.as_deref()),
            RespReply::Verbatim(text) if self.is_resp3 => {
                self.put_line(b'=', &format!("{}\r\ntxt:{text}", "txt:".len() + text.len()));
            }
            RespReply::Verbatim(text) => self.put_bulk(Some(text.as_bytes())),
            RespReply::ArrayHead(len) => self.put_number(b'*', *len as i64),
            RespReply::Array(items) => {
                self.put_number(b'*', items.len() as i64);
                items.iter().for_each(|item| self.put(item));
            }
            RespReply::Map(pairs) => {
                let (marker, items_per_pair) = if self.is_resp3 { (b'%', 1) } else { (b'*', 2) };
                self.put_number(marker, items_per_pair * pairs.len() as i64);
                for (name, value) in pairs {
                    self.put_bulk(Some(name.as_bytes()));
                    self.put(value);
                }
            }
        }
    }

    pub(super) fn put_bulk(&mut self, data: Option<&[u8]>) {
        match data {
            Some(data) => {
                self.put_number(b'$', data.len() as i64);
                self.bytes.extend_from_slice(data);
                self.bytes.extend_from_slice(b"\r\n");
            }
            None if self.is_resp3 => self.put_line(b'_', ""),
            None => self.put_line(b'$', "-1"),
        }
    }

    fn put_number(&mut self, marker: u8, number: i64) {
        self.bytes.put_u8(marker);
        // Writing to memory cannot fail.
        let _ = write!(self.bytes, "{number}\r\n");
    }

    fn put_line(&mut self, marker: u8, text: &str) {
        self.bytes.put_u8(marker);
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }
}
