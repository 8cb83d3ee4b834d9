//! The section `[events]`: the events that are sent to the operator's back end.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use switchboard_process::config::Faults;

use super::push::check_webhook;

/// The configuration of events. Events are disabled if no webhook is set. Timeouts, retries and
/// trusted certificates are configured in [`PushConfig`](super::PushConfig).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EventsConfig {
    /// The URL of the webhook. It gets an event when a device connects or disconnects, and when a
    /// message is stored for a device that is not connected. `http://` is allowed only for loopback
    /// addresses, or with `insecure`.
    pub webhook: Option<String>,
    /// A file with the secret that signs requests to `webhook`, in the format of
    /// `push.webhook_secret_file`.
    pub webhook_secret_file: Option<PathBuf>,
}

impl EventsConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        check_webhook("events", &self.webhook, &self.webhook_secret_file, insecure, faults);
    }
}
