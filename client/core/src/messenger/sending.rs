//! What leaves this device.
//!
//! | part | contents |
//! |---|---|
//! | `Outbox` | encrypts messages in order, for the current devices of the recipient |
//! | `UndeliveredMessages` | keeps and repeats messages until they are delivered |
//! | `ReadNotices` | tells the user's other devices which messages were read |
//! | `SignalState` | typing and presence, in both directions |
//! | `Uploads` | files whose messages are not written yet |
//! | `FileDeletions` | files that the server has yet to delete |
//! | `UnsentReports` | reports about other users |

mod file_deletions;
mod outbox;
mod read_notices;
mod reports;
mod signals;
mod undelivered;
mod uploads;

pub(crate) use self::{
    file_deletions::{FileDeletions, delete_file},
    outbox::{NOT_ALLOWED, Outbox, SendPass, Setback, UnsentMessage},
    read_notices::{ReadNoticeKind, ReadNotices},
    reports::UnsentReports,
    signals::{SignalChannel, SignalState},
    undelivered::UndeliveredMessages,
    uploads::Uploads,
};
pub use self::{
    outbox::WriteError, reports::ReportSummary, signals::WatchPresenceError, uploads::Upload,
};
