//! The limits of this crate.

use std::time::Duration;

pub use switchboard_core::limits::{
    ACK_SEQS_MAX, ANSWER_TIMEOUT, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX, OUTBOX_MAX,
    READ_FRAMES_IN_FLIGHT_MAX, READ_IDS_MAX, RETRY_AFTER_MAX,
};

/// Bytes in the write buffer of a connection. At the limit, no further frames are added.
pub const WRITE_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// Bytes in one read from the socket.
pub const READ_CHUNK_BYTES: usize = 16 * 1024;

/// Frames that are read in a row while events wait for the application. At the limit, an event must
/// be passed on before more frames are read.
pub const FRAMES_A_TURN_MAX: usize = 64;

/// Ids of received messages that are kept to detect duplicates. The oldest are dropped first.
pub const SEEN_MAX: usize = 262_144;

/// Events that wait for the application. At the limit, nothing is read from the gateway.
pub const EVENTS_MAX: usize = 256;

/// The timeout for each step of a login: getting the login token, connecting, and waiting for the
/// `Welcome` of the gateway.
pub const CONNECT_TIMEOUT: Duration = switchboard_core::limits::CONNECT_TIMEOUT;

/// When a device disconnects, it waits at most this long until the gateway has applied the last
/// acknowledgements.
pub const FAREWELL_TIMEOUT: Duration = Duration::from_secs(3);

/// The first pause between attempts to connect.
pub const BACKOFF_MIN: Duration = switchboard_core::limits::BACKOFF_MIN;
/// The longest pause between attempts to connect.
pub const BACKOFF_MAX: Duration = switchboard_core::limits::BACKOFF_MAX;

/// The shortest pause after a failed renewal of a login token.
pub const TOKEN_RETRY_MIN: Duration = switchboard_core::limits::TOKEN_RETRY_MIN;

/// The keepalive interval, if the gateway does not name one.
pub const KEEPALIVE_DEFAULT: Duration = switchboard_core::limits::KEEPALIVE_DEFAULT;

const _: () = {
    assert!(FRAMES_A_TURN_MAX <= EVENTS_MAX);
    // Must exceed the size of a full mailbox, which can be delivered again.
    assert!(SEEN_MAX >= 100_000);
};
