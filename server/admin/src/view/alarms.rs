//! The alarms that a node, a gateway or a chat process has reported.

use std::fmt;

use serde::Serialize;

/// A raised alarm. It is printed and serialized as its text.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct AlarmView {
    /// What is wrong, and what to do.
    pub text: String,
    /// Empty if the process has sent only the text.
    #[serde(skip)]
    pub name: String,
    #[serde(skip)]
    pub refuses_clients: bool,
}

impl AlarmView {
    /// Joins the three lists in which a process reports its alarms.
    pub(super) fn list(texts: &[String], names: &[String], refusing_names: &[String]) -> Vec<Self> {
        let mut alarms = Vec::new();
        for (at, text) in texts.iter().enumerate() {
            let name = names.get(at).cloned().unwrap_or_default();
            let refuses_clients = refusing_names.contains(&name);
            alarms.push(Self { text: text.clone(), name, refuses_clients });
        }
        alarms
    }
}

impl fmt::Display for AlarmView {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}
