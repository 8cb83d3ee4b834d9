//! The alarms that a node, a gateway or a chat process has reported.

use std::fmt;

use serde::Serialize;

/// Gateways and chat processes of 0.7.0 send only the text of an alarm, and nodes of 0.7.0 pass on
/// only that. These words in it mean that clients are refused.
const UNNAMED_REFUSAL_WORDS: [&str; 5] = [
    "so new connections fail",
    "no chat process",
    "cannot get the keys of login tokens",
    "cannot check login tokens",
    "devices cannot send or get files",
];

/// A raised alarm. It is printed and serialized as its text.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct AlarmView {
    /// What is wrong, and what to do.
    pub text: String,
    /// Empty if the alarm has passed through a process of 0.7.0.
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
            let name = names.get(at);
            let refuses_clients = match name {
                Some(name) => refusing_names.contains(name),
                None => UNNAMED_REFUSAL_WORDS.iter().any(|words| text.contains(words)),
            };
            let name = name.cloned().unwrap_or_default();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_count_only_in_an_alarm_without_a_name() {
        let texts = ["no chat process answers", "the clock is wrong"].map(str::to_owned);
        let names = ["first", "second"].map(str::to_owned);
        let list_verdicts = |names: &[String], refusing: &[String]| {
            let alarms = AlarmView::list(&texts, names, refusing);
            Vec::from_iter(alarms.iter().map(|alarm| alarm.refuses_clients))
        };
        assert_eq!(list_verdicts(&[], &[]), [true, false]);
        assert_eq!(list_verdicts(&names, &names[1..]), [false, true]);
    }
}
