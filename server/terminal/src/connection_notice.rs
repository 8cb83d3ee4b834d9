//! Tells the user when the connection is lost, and when it is back.

/// Returns one line when the connection is lost, and nothing for the failed reconnects that follow.
#[derive(Debug, Default)]
pub(super) struct ConnectionNotice {
    is_disconnected: bool,
}

impl ConnectionNotice {
    #[must_use]
    pub(super) fn disconnected(&mut self, reason: &str) -> Option<String> {
        let is_new = !std::mem::replace(&mut self.is_disconnected, true);
        is_new.then(|| format!("  disconnected: {reason}; reconnecting"))
    }

    #[must_use]
    pub(super) fn connected(&mut self) -> Option<String> {
        std::mem::take(&mut self.is_disconnected).then(|| "  connected again".to_owned())
    }
}
