//! Derives `Command`, its encoding and its properties from one table.

use bytes::{Bytes, BytesMut};

use super::{mailbox::RecordRef, session::decode_user};
use crate::codec::{ByteReader, DecodeError, put_bytes_with_u8_len};

/// A row has the tag and the variant. Three things may follow:
/// - `shard:` the bytes whose hash selects the shard,
/// - `stores:` whether the command needs disk space beyond its log entry,
/// - `refusal:` the `Reply` with a status alone, if that is not `Reply::Done`.
macro_rules! commands {
    ($(
        $(#[$doc:meta])*
        $tag:literal $name:ident $(($($field:ident: $type:ty),+))?
        $(, shard: $shard:expr)? $(, stores: $stores:expr)? $(, refusal: $refusal:expr)?;
    )+) => {
        /// A change of the state of a group.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command {
            $($(#[$doc])* $name $(($($type),+))?,)+
        }

        #[allow(unused_variables, reason = "most rows do not need all their fields")]
        impl Command {
            /// The bytes whose hash selects the shard, mostly a user. `None` if the command concerns
            /// a whole group.
            #[must_use]
            pub fn routing_key(&self) -> Option<&[u8]> {
                match self {
                    $(Self::$name $(($($field),+))? => commands!(@or $(Some($shard),)? None),)+
                }
            }

            /// Whether the command must be refused while the disk is almost full.
            #[must_use]
            pub fn stores_data(&self) -> bool {
                match self {
                    $(Self::$name $(($($field),+))? => commands!(@or $($stores,)? false),)+
                }
            }

            pub(crate) fn build_refusal(&self, status: CommandStatus) -> Reply {
                match self {
                    $(Self::$name $(($($field),+))? => {
                        commands!(@or $($refusal,)? Reply::Done)(status)
                    })+
                }
            }

            pub(crate) fn encode(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$name $(($($field),+))? => {
                        out.put_u8($tag);
                        $($($field.encode(out);)+)?
                    })+
                }
            }

            #[deny(unreachable_patterns, reason = "each tag stands for one command")]
            fn decode(reader: &mut ByteReader) -> Result<DecodedCommand, DecodeError> {
                let at = reader.offset();
                let mut record = None;
                let command = match reader.u8()? {
                    $($tag => Self::$name $(($(<$type>::decode(reader)?.split(&mut record)),+))?,)+
                    tag => return Err(DecodeError::Tag { what: "command", tag, at }),
                };
                Ok(DecodedCommand { command, record })
            }
        }
    };
    (@or $chosen:expr $(, $default:expr)?) => { $chosen };
}

pub(super) use commands;

/// What the decoder of a field returns: the field, and perhaps where its record is in the entry.
pub(super) trait DecodedField<T> {
    fn split(self, record: &mut Option<RecordRef>) -> T;
}

impl<T> DecodedField<T> for T {
    fn split(self, _: &mut Option<RecordRef>) -> T {
        self
    }
}

impl<T, R: Into<Option<RecordRef>>> DecodedField<T> for (T, R) {
    fn split(self, record: &mut Option<RecordRef>) -> T {
        *record = self.1.into();
        self.0
    }
}

/// Lets a user be a field in the table.
pub(super) trait UserField: Sized {
    fn encode(&self, out: &mut BytesMut);
    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError>;
}

impl UserField for Bytes {
    fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, self);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        decode_user(reader)
    }
}
