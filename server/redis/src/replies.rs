//! The replies of the Redis protocol. Encodes them in RESP2 or RESP3, and takes encoded ones apart.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use switchboard_engine::internal::parse_integer;

/// The text of an error reply. Clients look at its first word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RespError(Cow<'static, str>);

impl RespError {
    /// For an unknown or misplaced option.
    pub const SYNTAX: Self = Self::fixed("ERR syntax error");
    /// For an argument or a value.
    pub const NOT_AN_INTEGER: Self = Self::fixed("ERR value is not an integer or out of range");
    pub(crate) const REPLY_TOO_LARGE: Self = Self::fixed("ERR the reply is too large");
    /// For a command of one type at a key of another.
    pub const WRONG_TYPE: Self =
        Self::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");

    /// Like [`Self::new`], for a constant.
    #[must_use]
    pub const fn fixed(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// `text` begins with the kind of error, such as `ERR`.
    #[must_use]
    pub fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self(text.into())
    }

    /// `command` is in lower case, and a subcommand follows it after `|`.
    #[must_use]
    pub fn argument_count(command: &str) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{command}' command"))
    }

    /// It may contain a client's words, with line breaks.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }
}

/// One reply. RESP2 has a simpler form for each type that only RESP3 knows.
#[derive(Clone, Debug, PartialEq)]
pub enum RespReply {
    /// A short word, such as `OK`.
    Status(Cow<'static, str>),
    /// A refusal.
    Error(RespError),
    /// A count or a sum.
    Integer(i64),
    /// Bytes, or null.
    Bulk(Option<Bytes>),
    /// Text for people.
    Verbatim(String),
    /// In RESP2, 1 or 0.
    Boolean(bool),
    /// In RESP2, a bulk string.
    Double(f64),
    /// Items in order.
    Array(Vec<Self>),
    /// The reply to a transaction that did not run.
    NullArray,
    /// In RESP2, an array.
    Set(Vec<Self>),
    /// In RESP2, an array of names and values.
    Map(Vec<(Self, Self)>),
    /// Members with their scores: an array of pairs. In RESP2, an array of both in turns.
    Pairs(Vec<(Self, Self)>),
    /// Sent to a subscriber. In RESP2, an array.
    Push(Vec<Self>),
}

impl RespReply {
    /// The usual reply to a write.
    pub const OK: Self = Self::status("OK");
    /// No value.
    pub const NULL: Self = Self::Bulk(None);

    /// `word` has no line break.
    #[must_use]
    pub const fn status(word: &'static str) -> Self {
        Self::Status(Cow::Borrowed(word))
    }

    /// A bulk string.
    #[must_use]
    pub fn text(text: impl Into<Bytes>) -> Self {
        Self::Bulk(Some(text.into()))
    }

    /// A bulk string with a copy of these bytes.
    #[must_use]
    pub fn copy(bytes: &[u8]) -> Self {
        Self::text(Bytes::copy_from_slice(bytes))
    }
}

pub(crate) fn parse_number(argument: &[u8]) -> Result<i64, RespError> {
    parse_integer(argument).ok_or(RespError::NOT_AN_INTEGER)
}

/// Writes the fewest digits that keep the value, and an exponent where Redis 7.2 has one.
pub(crate) fn format_double(number: f64) -> String {
    const WHOLE_NUMBER_MAX: f64 = (1_u64 << 62) as f64;
    if number.fract() == 0.0 && number.abs() <= WHOLE_NUMBER_MAX {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((digits, Ok(exponent))) =
        scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>()))
    else {
        // Infinity and NaN have no exponent.
        return scientific.to_lowercase();
    };
    let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len() as i32);
    let is_plain = match exponent - decimals {
        zeros @ 0.. => zeros < 8,
        last_place => last_place > -7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{digits}e{exponent:+}") }
}

/// The start of a client's word, for an error.
pub(crate) fn quote(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word.get(..128).unwrap_or(word))
}

pub(crate) fn unknown_subcommand(name: &str, known: &str) -> RespError {
    RespError::new(format!("ERR unknown subcommand '{name}'. Try {known}."))
}

pub(crate) fn name_fields(
    fields: impl IntoIterator<Item = (&'static str, RespReply)>,
) -> RespReply {
    RespReply::Map(fields.into_iter().map(|(name, value)| (RespReply::text(name), value)).collect())
}

pub(crate) fn encode_reply(reply: &RespReply, is_resp3: bool) -> Bytes {
    if *reply == RespReply::OK {
        return Bytes::from_static(b"+OK\r\n");
    }
    let mut bytes = BytesMut::new();
    ReplyWriter::new(&mut bytes, is_resp3).put(reply);
    bytes.freeze()
}

pub(crate) fn encode_error(error: RespError) -> Bytes {
    encode_reply(&RespReply::Error(error), false)
}

/// Removes the first line of an encoded reply. Returns its marker, and its number or 0.
pub(crate) fn take_line(rest: &mut Bytes) -> (u8, i64) {
    let line = rest.split_to(memchr::memchr(b'\n', rest).map_or(rest.len(), |end| end + 1));
    let Some((marker, text)) = line.split_first() else { return (0, 0) };
    (*marker, parse_integer(text.trim_ascii_end()).unwrap_or(0))
}

/// Removes an encoded bulk string, and returns its bytes.
pub(crate) fn take_bulk(rest: &mut Bytes) -> Bytes {
    let (_, len) = take_line(rest);
    let Ok(len) = usize::try_from(len) else { return Bytes::new() };
    let data = rest.split_to(len.min(rest.len()));
    take_line(rest);
    data
}

fn take_reply(rest: &mut Bytes) -> Bytes {
    let whole = rest.clone();
    let mut missing: i64 = 1;
    while missing > 0 && !rest.is_empty() {
        missing -= 1;
        if matches!(rest.first(), Some(b'$' | b'=')) {
            take_bulk(rest);
            continue;
        }
        let items = match take_line(rest) {
            (b'*' | b'~' | b'>', len) => len.max(0),
            (b'%', pairs) => pairs.saturating_mul(2),
            _ => 0,
        };
        missing = missing.saturating_add(items);
    }
    whole.slice(..whole.len() - rest.len())
}

/// The `count` items of an encoded array. An error in place of the array stands for each of them.
pub(crate) fn split_array(mut rest: Bytes, count: usize) -> impl Iterator<Item = Bytes> {
    let is_array = rest.starts_with(b"*");
    if is_array {
        take_line(&mut rest);
    }
    (0..count).map(move |_| if is_array { take_reply(&mut rest) } else { rest.clone() })
}

pub(crate) struct ReplyWriter<'a> {
    bytes: &'a mut BytesMut,
    is_resp3: bool,
    /// Beyond this length, an error stands for each further string.
    bytes_max: usize,
}

impl<'a> ReplyWriter<'a> {
    pub(crate) fn new(bytes: &'a mut BytesMut, is_resp3: bool) -> Self {
        Self { bytes, is_resp3, bytes_max: usize::MAX }
    }

    pub(crate) fn up_to(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }

    /// For replies that are the same in both protocols.
    pub(crate) fn resp2(bytes: &'a mut BytesMut) -> Self {
        Self::new(bytes, false)
    }

    pub(crate) fn put(&mut self, reply: &RespReply) {
        match reply {
            RespReply::Status(text) => self.put_text(b'+', text),
            RespReply::Error(error) => self.put_text(b'-', error.text()),
            RespReply::Integer(number) => self.put_number(b':', *number),
            // A short command can name one long field a million times.
            RespReply::Bulk(_) if self.bytes.len() > self.bytes_max => {
                self.put_line(b'-', RespError::REPLY_TOO_LARGE.text());
            }
            RespReply::Bulk(data) => self.put_bulk(data.as_deref()),
            RespReply::Verbatim(text) if self.is_resp3 => {
                self.put_line(b'=', &format!("{}\r\ntxt:{text}", "txt:".len() + text.len()));
            }
            RespReply::Verbatim(text) => self.put_bulk(Some(text.as_bytes())),
            RespReply::Boolean(is) if self.is_resp3 => {
                self.put_line(b'#', if *is { "t" } else { "f" })
            }
            RespReply::Boolean(is) => self.put_number(b':', (*is).into()),
            RespReply::Double(number) => match format_double(*number) {
                text if self.is_resp3 => self.put_line(b',', &text),
                text => self.put_bulk(Some(text.as_bytes())),
            },
            RespReply::NullArray if self.is_resp3 => self.put_bulk(None),
            RespReply::NullArray => self.put_number(b'*', -1),
            RespReply::Array(items) => self.put_items(b'*', items),
            RespReply::Set(items) => self.put_items(b'~', items),
            RespReply::Push(items) => self.put_items(b'>', items),
            RespReply::Pairs(pairs) if self.is_resp3 => {
                self.put_array_head(pairs.len());
                for (name, score) in pairs {
                    self.put_array_head(2);
                    self.put(name);
                    self.put(score);
                }
            }
            RespReply::Map(pairs) | RespReply::Pairs(pairs) => {
                let (marker, items_per_pair) = if self.is_resp3 { (b'%', 1) } else { (b'*', 2) };
                self.put_number(marker, items_per_pair * pairs.len() as i64);
                for (name, value) in pairs {
                    self.put(name);
                    self.put(value);
                }
            }
        }
    }

    /// The items follow as replies of their own.
    pub(crate) fn put_array_head(&mut self, len: usize) {
        self.put_number(b'*', len as i64);
    }

    pub(crate) fn put_bulk(&mut self, data: Option<&[u8]>) {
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

    fn put_items(&mut self, resp3_marker: u8, items: &[RespReply]) {
        self.put_number(if self.is_resp3 { resp3_marker } else { b'*' }, items.len() as i64);
        items.iter().for_each(|item| self.put(item));
    }

    fn put_number(&mut self, marker: u8, number: i64) {
        self.put_line(marker, number.format_into(&mut core::fmt::NumBuffer::new()));
    }

    /// A line break from a client's word or from a script would begin another reply.
    fn put_text(&mut self, marker: u8, text: &str) {
        if text.contains(char::is_control) {
            self.put_line(marker, &text.replace(char::is_control, " "));
        } else {
            self.put_line(marker, text);
        }
    }

    fn put_line(&mut self, marker: u8, text: &str) {
        self.bytes.extend_from_slice(&[marker]);
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }
}
