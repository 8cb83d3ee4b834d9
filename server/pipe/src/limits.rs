//! The bounds of the pipe.

use std::{num::NonZero, time::Duration};

use switchboard_engine::limits::{BODY_BYTES_MAX, USER_BYTES_MAX, WATCHED_USERS_MAX};

/// The longest line in either direction.
pub const LINE_BYTES_MAX: usize = 1024 * 1024;
/// No line needs more fields. The limit bounds the search for a field.
pub(crate) const FIELDS_MAX: usize = 32;
/// An error repeats at most this many characters of an unknown type or field.
pub(crate) const QUOTED_CHARS_MAX: usize = 40;

/// The default number of messages that a connection hands out ahead of their acknowledgements.
pub const WINDOW_DEFAULT: NonZero<u16> = NonZero::new(64).unwrap();
/// The sends of one connection that are in flight together.
pub(crate) const GROUP_SENDS_MAX: usize = 256;
/// The open connections of one pipe.
pub(crate) const CONNECTIONS_MAX: usize = 4 * 1024 * 1024;
/// The ranges of connection numbers that are remembered. A gateway with a counter needs few.
pub(crate) const USED_RANGES_MAX: usize = 65_536;
/// The releases in flight. At the end of the input, all connections close at once.
pub(crate) const RELEASES_MAX: usize = 4_096;
/// After this time, `close` is answered although the store has not confirmed the release.
pub(crate) const RELEASE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The size of one read from the input.
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024;
/// The reads that wait to be parsed.
pub(crate) const READS_AHEAD_MAX: usize = 128;
/// The memory of the lines whose calls have not returned. At this limit, reading pauses.
pub(crate) const UNFINISHED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The memory that is counted for a call, in addition to its line.
pub(crate) const CALL_BYTES: usize = 2 * 1024;

/// The size of one write to the output. It is small so that the progress of a slow parent shows.
pub(crate) const WRITE_BYTES_MAX: usize = 16 * 1024;
/// While this much output waits, messages stay in their mailboxes, and watches do not report.
/// A lower limit cuts the batches of a busy gateway, and costs it a fifth more CPU time at 1 MiB.
pub(crate) const DELIVERY_BACKLOG_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// While this much output waits, reading pauses.
pub(crate) const OUTPUT_BACKLOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How long the parent may leave its lines unread: the default lease of a gateway.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of checks within that time.
pub(crate) const STALL_CHECKS: u32 = 10;
/// How often an idle child checks that its output is still open.
pub(crate) const READER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// JSON writes a control character as `\u0000`.
const ESCAPE_BYTES: usize = 6;

const _: () = {
    assert!(ESCAPE_BYTES * BODY_BYTES_MAX < LINE_BYTES_MAX / 2);
    assert!(ESCAPE_BYTES * USER_BYTES_MAX * WATCHED_USERS_MAX < LINE_BYTES_MAX / 2);
    assert!(LINE_BYTES_MAX + CALL_BYTES <= UNFINISHED_BYTES_MAX);
    assert!(DELIVERY_BACKLOG_BYTES_MAX < OUTPUT_BACKLOG_BYTES_MAX);
};
