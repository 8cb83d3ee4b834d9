//! What leaves this device.
//!
//! | part | contents |
//! |---|---|
//! | `Outbox` | encrypts messages in order, for the current devices of the recipient |
//! | `UndeliveredMessages` | keeps and repeats messages until they are delivered |
//! | `ReadNotices` | tells the user's other devices which messages were read |
//! | `SignalState` | typing and presence, in both directions |
//! | `Uploads` | files whose messages are not written yet |
//! | `UnsentReports` | reports about other users |

mod outbox;
mod read_notices;
mod reports;
mod signals;
mod undelivered;
mod uploads;

pub use self::{
    outbox::WriteError, reports::ReportSummary, signals::WatchPresenceError, uploads::Upload,
};
pub(crate) use self::{
    outbox::{NOT_ALLOWED, Outbox, SendPass, Setback, UnsentMessage},
    read_notices::ReadNotices,
    reports::UnsentReports,
    signals::{SignalChannel, SignalState},
    undelivered::UndeliveredMessages,
    uploads::{Uploads, delete_file},
};
