//! The lines that a user types in an encrypted chat.

use super::super::chat::text_to_send;

/// What `/help` shows.
pub(super) const HELP: &str = "\
/history      earlier messages; again for those before
/search TEXT  messages of all chats that contain the text
/safety       the safety number: compare it with the other user's
/devices      the devices of both users
/link CODE    adds a new device of yours, which shows the code
/remove DEV   removes another device of yours, for example a lost one
/quit         leaves, like Ctrl-D
//TEXT        sends /TEXT";

/// What a typed line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChatLine<'a> {
    Empty,
    Message(&'a str),
    Help,
    History,
    Search(&'a str),
    Safety,
    Devices,
    Link(&'a str),
    Remove(u16),
    Quit,
}

impl<'a> ChatLine<'a> {
    /// Parses a typed line. If the line would do nothing, returns an error to show to the user.
    pub(super) fn parse(line: &'a str) -> Result<Self, String> {
        let trimmed = line.trim();
        let (command, argument) = trimmed.split_once(char::is_whitespace).unwrap_or((trimmed, ""));
        Ok(match (command, argument.trim()) {
            ("", _) => Self::Empty,
            ("/help", _) => Self::Help,
            ("/history", _) => Self::History,
            ("/safety", _) => Self::Safety,
            ("/devices", _) => Self::Devices,
            ("/quit", _) => Self::Quit,
            ("/search", "") => return Err("/search needs a text".to_owned()),
            ("/search", text) => Self::Search(text),
            ("/link", "") => {
                return Err("/link needs the code that the new device shows".to_owned());
            }
            ("/link", code) => Self::Link(code),
            ("/remove", device) => match device.parse() {
                Ok(device) => Self::Remove(device),
                Err(_) => return Err("/remove needs the number of a device".to_owned()),
            },
            _ => Self::Message(text_to_send(line)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_recognized_and_mistyped_ones_are_not_sent() {
        assert_eq!(ChatLine::parse("hello /help"), Ok(ChatLine::Message("hello /help")));
        assert_eq!(ChatLine::parse("  "), Ok(ChatLine::Empty));
        assert_eq!(ChatLine::parse(" /quit "), Ok(ChatLine::Quit));
        assert_eq!(ChatLine::parse("/search  a train "), Ok(ChatLine::Search("a train")));
        assert_eq!(ChatLine::parse("/remove 2"), Ok(ChatLine::Remove(2)));
        let code = "switchboard-link:AgB3";
        assert_eq!(ChatLine::parse(&format!("/link {code}")), Ok(ChatLine::Link(code)));
        for line in ["/link", "/remove", "/remove two", "/search", "/saftey", "/lnik x", code] {
            assert!(ChatLine::parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_help_names_every_command() {
        // A new command has to be added here, and to the list below.
        let is_in_help = |line: &ChatLine<'_>| match line {
            ChatLine::Empty | ChatLine::Help => false,
            ChatLine::History
            | ChatLine::Search(_)
            | ChatLine::Safety
            | ChatLine::Devices
            | ChatLine::Link(_)
            | ChatLine::Remove(_)
            | ChatLine::Quit
            | ChatLine::Message(_) => true,
        };
        let expected = [
            ChatLine::History,
            ChatLine::Search("TEXT"),
            ChatLine::Safety,
            ChatLine::Devices,
            ChatLine::Link("CODE"),
            ChatLine::Remove(2),
            ChatLine::Quit,
            ChatLine::Message("/TEXT"),
        ];
        assert!(expected.iter().all(is_in_help));
        let examples = HELP.lines().map(|line| line.split("  ").next().unwrap_or_default());
        let examples: Vec<String> = examples.map(|example| example.replace("DEV", "2")).collect();
        let named: Vec<_> = examples.iter().map(|line| ChatLine::parse(line).unwrap()).collect();
        assert_eq!(named, expected);
    }
}
