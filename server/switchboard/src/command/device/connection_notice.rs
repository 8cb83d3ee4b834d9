//! Tells the user when the connection is lost, and when it is back.

use switchboard_process::telemetry;

/// Prints one line when the connection is lost, and nothing for the failed reconnects that follow.
#[derive(Debug, Default)]
pub(super) struct ConnectionNotice {
    is_disconnected: bool,
}

impl ConnectionNotice {
    pub(super) fn disconnected(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_disconnected, true) {
            telemetry::print(&format!("  disconnected: {reason}; reconnecting"));
        }
    }

    pub(super) fn connected(&mut self) {
        if std::mem::take(&mut self.is_disconnected) {
            telemetry::print("  connected again");
        }
    }
}
