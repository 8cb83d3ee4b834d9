//! The request and the reply of `SessionService.Locate`, without an allocation for a user.
//!
//! | module | job |
//! |---|---|
//! | `reply` | the results of one request, and their packed form |
//! | `protobuf` | reads the request, and writes the request and the plain reply |

mod protobuf;
mod reply;

#[doc(hidden)]
pub use self::protobuf::{BorrowedLocateRequest, EncodedUsers, encode_on_stream};
pub use self::reply::{LocateReply, LocatedDevice, LocatedSession, LocatedUser};

/// Why a request or a reply of `Locate` cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedLocate {
    /// The bytes are not protobuf, or a field has the wrong type.
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    /// The bytes end in the middle of a field.
    #[error("the look-up ends in the middle of a field")]
    Truncated,
    /// The reply does not have one result for each user.
    #[error("the reply has {results} results for {users} users")]
    ResultCount {
        /// Users in the request.
        users: usize,
        /// Results in the reply.
        results: usize,
    },
    /// A field has an impossible value.
    #[error("the reply has an invalid {0}")]
    InvalidField(&'static str),
}

#[cfg(test)]
mod tests;
