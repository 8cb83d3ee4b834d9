//! The replies of the Redis protocol, whichever version encodes them.

use std::borrow::Cow;

use bytes::Bytes;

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
