//! Why a call has failed or a connection has ended.

use serde::Serialize;
use switchboard_engine::{DirectoryError, directory::ConnectionEnd};

const UNAVAILABLE: &str = "unavailable";

#[derive(Debug, Serialize)]
pub(crate) struct FailureCause {
    /// A fixed word for programs.
    code: &'static str,
    /// A sentence for people.
    reason: String,
}

impl FailureCause {
    pub(crate) fn closed_by_gateway() -> Self {
        Self { code: "closed", reason: "the gateway has closed the connection".to_owned() }
    }

    /// True if the store has not decided the call, so that the caller has to repeat it.
    pub(crate) fn needs_repeat(&self) -> bool {
        self.code == UNAVAILABLE
    }
}

impl From<ConnectionEnd> for FailureCause {
    fn from(end: ConnectionEnd) -> Self {
        let code = match end {
            ConnectionEnd::Replaced => "replaced",
            ConnectionEnd::Revoked => "revoked",
            ConnectionEnd::Released => "released",
            _ => UNAVAILABLE,
        };
        Self { code, reason: end.to_string() }
    }
}

impl From<DirectoryError> for FailureCause {
    fn from(error: DirectoryError) -> Self {
        let code = match error {
            DirectoryError::ConnectionEnded { reason, .. } => return reason.into(),
            DirectoryError::LoginRevoked { .. } => "revoked",
            DirectoryError::TooManyDevices { .. } => "too_many_devices",
            DirectoryError::TooManyRules { .. } => "too_many_rules",
            DirectoryError::TooManyWatchedUsers { .. } => "too_many_watched_users",
            DirectoryError::UnknownDevice { .. } => "unknown_device",
            DirectoryError::NotAllowed { .. } => "not_allowed",
            DirectoryError::MailboxFull { .. } => "mailbox_full",
            DirectoryError::Rejected { .. } => "rejected",
            // A full disk has changed nothing, but is no reason to give a message up.
            DirectoryError::Store(_) => UNAVAILABLE,
            _ if error.may_have_taken_effect() => UNAVAILABLE,
            _ => "invalid",
        };
        Self { code, reason: error.to_string() }
    }
}
