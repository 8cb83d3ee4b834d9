//! The bounds of the pipe.

use std::{num::NonZero, time::Duration};

use switchboard_engine::internal::limits::{
    BODY_BYTES_MAX, NOTE_BYTES_MAX, USER_BYTES_MAX, WATCHED_USERS_MAX,
};

/// The longest line in either direction.
pub const LINE_BYTES_MAX: usize = 1024 * 1024;
/// No line needs more fields. The limit bounds the search for a field.
pub(crate) const FIELDS_MAX: usize = 32;
/// An `error` does not repeat a longer `id`, `request` or `connection`.
pub(crate) const REPEATED_BYTES_MAX: usize = 32 * 1024;
/// The notices in one `expired` line, whatever `max` the take has.
pub(crate) const NOTICES_PER_LINE_MAX: usize = 128;

/// The default number of messages that a connection hands out ahead of their acknowledgements.
pub const WINDOW_DEFAULT: NonZero<u16> = NonZero::new(64).unwrap();
/// The open connections of one pipe.
pub(crate) const CONNECTIONS_MAX: usize = 4 * 1024 * 1024;
/// After this time, `close` is answered although the store has not confirmed the release.
pub(crate) const RELEASE_WAIT_MAX: Duration = Duration::from_secs(10);
/// After a send that must be repeated, a connection ends once its device has acknowledged nothing for this time.
pub(crate) const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(1);
/// It ends after this time in any case, because its later sends get no answer meanwhile.
pub(crate) const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

/// The memory of the lines whose calls have not returned. At this limit, reading pauses.
pub(crate) const UNFINISHED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The memory that is counted for a call, in addition to its line.
pub(crate) const CALL_BYTES: usize = 2 * 1024;

/// While this much output waits, messages stay in their mailboxes, and watches do not report.
/// A lower limit cuts the batches of a busy gateway, and costs it a fifth more CPU time at 1 MiB.
pub(crate) const DELIVERY_BACKLOG_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// While this much output waits, reading pauses.
pub(crate) const OUTPUT_BACKLOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How long the parent may leave its lines unread: the default lease of a gateway.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// JSON writes a control character as `\u0000`.
const ESCAPE_BYTES: usize = 6;

const _: () = {
    assert!(ESCAPE_BYTES * BODY_BYTES_MAX < LINE_BYTES_MAX / 2);
    assert!(ESCAPE_BYTES * USER_BYTES_MAX * WATCHED_USERS_MAX < LINE_BYTES_MAX / 2);
    let notice_bytes = ESCAPE_BYTES * (NOTE_BYTES_MAX + 2 * USER_BYTES_MAX) + 512;
    assert!(NOTICES_PER_LINE_MAX * notice_bytes < LINE_BYTES_MAX);
    assert!(3 * ESCAPE_BYTES * REPEATED_BYTES_MAX < LINE_BYTES_MAX);
    assert!(LINE_BYTES_MAX + CALL_BYTES <= UNFINISHED_BYTES_MAX);
    assert!(DELIVERY_BACKLOG_BYTES_MAX < OUTPUT_BACKLOG_BYTES_MAX);
};
