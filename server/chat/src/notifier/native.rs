//! Wake-ups through the push services of Apple and Google.
//!
//! A token is forgotten only if the body of an answer says so. A status alone may come from a wrong
//! URL, and would erase all tokens.
//!
//! Each module has a table of answers, which the tests check. The actions are:
//!
//! | action | meaning |
//! |---|---|
//! | forget | the push token is removed from the store, unless the device has sent another one |
//! | repeat | the wake-up is sent again with growing pauses, and not before the given time |
//! | alarm | the alarm `apns` or `fcm` is raised |
//! | doubt | the alarm is raised if no wake-up has succeeded for 10 minutes |
//!
//! A failed connection has the actions *doubt* and *repeat*.

mod apns;
mod fcm;
mod service_account;
#[cfg(test)]
mod tests;

pub(super) use self::{apns::ApnsSender, fcm::FcmSender};
use super::{http_sender::unix_time_s, push_answer::PushAnswer, wake_up::WakeUp};
use switchboard_api::alarm;

/// Why the key of a push service cannot be used. The message is printed after the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum PushKeyError {
    /// The file is not a key from Apple.
    #[error("has no P-256 key in a PEM block `PRIVATE KEY`: use the `.p8` file from Apple")]
    NotApnsKey,
    /// The file is not the key of a service account.
    #[error(
        "has no valid `{field}`: use the JSON key of a service account, not `google-services.json`"
    )]
    ServiceAccount {
        /// The field that is missing or invalid.
        field: &'static str,
    },
}

pub(super) enum NativeSender {
    Apns(Box<ApnsSender>),
    Fcm(Box<FcmSender>),
}

impl NativeSender {
    /// The name of the channel. Its push tokens begin with this name and a colon.
    pub(super) fn channel(&self) -> &'static str {
        match self {
            Self::Apns(_) => alarm::APNS,
            Self::Fcm(_) => alarm::FCM,
        }
    }

    /// Returns the service's own token, if `push_token` is for this service.
    pub(super) fn device_token<'a>(&self, push_token: &'a str) -> Option<&'a str> {
        push_token.strip_prefix(self.channel())?.strip_prefix(':')
    }

    /// Sends one request. The schedule repeats the wake-up if the answer asks for it.
    pub(super) async fn send(&self, wake_up: &WakeUp) -> PushAnswer {
        self.send_at(wake_up, unix_time_s()).await
    }

    async fn send_at(&self, wake_up: &WakeUp, now_s: u64) -> PushAnswer {
        let token = self.device_token(&wake_up.push_token).unwrap_or_default();
        match self {
            Self::Apns(sender) => sender.send(token, wake_up, now_s).await,
            Self::Fcm(sender) => sender.send(token, wake_up, now_s).await,
        }
    }
}

/// Shortens the words of a service for the log, and removes control characters.
fn quote(text: &str) -> String {
    let printable = text.chars().filter(|character| !character.is_control());
    printable.take(crate::limits::REFUSAL_REASON_BYTES_MAX).collect()
}
