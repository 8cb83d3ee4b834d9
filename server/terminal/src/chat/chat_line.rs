//! The lines that a user types in a chat.

use bytes::Bytes;
use switchboard_output::format::parse_user;

use crate::access::AccessAction;

/// Prefix of the link code that a new device shows.
const LINK_CODE_PREFIX: &str = "switchboard-link:";

const DATABASE_HELP: &str = "\
/history      earlier messages; again for those before
/search TEXT  messages of all chats that contain the text
/reply TEXT   answers the other user's last message
/react EMOJI  reacts to it
/edit TEXT    replaces your last message
/delete       deletes it for everyone
/file PATH    sends a file; a picture or video loses its location
/asfile PATH  sends a picture or video unchanged
/save DIR     saves the last file of this chat
/safety       the safety number: compare it with the other user's
/confirm      accepts the other user's new key
/retry        sends the failed messages again
/cancel       gives up on the messages that are not sent yet
/devices      the devices of both users
/link CODE    adds a new device of yours, which shows the code
/remove DEV   removes another device of yours, for example a lost one";
const COMMON_HELP: &str = "\
/block        blocks the other user; /block USER blocks any user
/unblock      ends a block; what was written meanwhile does not arrive
/report TEXT  reports the user's latest messages to the operator, with a reason
/quit         leaves, like Ctrl-D
//TEXT        sends /TEXT";
const KEY_HELP: &str = "\
Up, Down      earlier lines of this chat
Alt-Enter     starts a new line in the message
Ctrl-C        clears the line; leaves at once if it is empty
Ctrl-A, E, W, U, K, Y, L and Z work as in a shell";

/// What a typed line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChatLine<'a> {
    Empty,
    Message(&'a str),
    Help,
    Quit,
    /// Without a user, it is about the other user of the chat.
    Access(AccessAction, Option<Bytes>),
    Database(DatabaseCommand<'a>),
}

/// A command about the last message, or about a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContentCommand {
    Reply,
    React,
    Edit,
    Delete,
    File,
    AsFile,
    Save,
}

/// A command that needs `--data`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DatabaseCommand<'a> {
    History,
    Search(&'a str),
    Safety,
    Confirm,
    Retry,
    Cancel,
    Devices,
    Link(&'a str),
    Remove(u16),
    Content(ContentCommand, &'a str),
}

impl<'a> ChatLine<'a> {
    /// Parses a typed line. If the line would do nothing, returns an error to show to the user.
    pub(super) fn parse(line: &'a str) -> Result<Self, String> {
        let trimmed = line.trim();
        let (command, argument) = trimmed.split_once(char::is_whitespace).unwrap_or((trimmed, ""));
        let about = |action, user: &str| {
            let user = (!user.is_empty()).then(|| parse_user(user)).transpose()?;
            Ok(Self::Access(action, user))
        };
        Ok(Self::Database(match (command, argument.trim()) {
            _ if line.is_empty() => return Ok(Self::Empty),
            ("/help", _) => return Ok(Self::Help),
            ("/quit", _) => return Ok(Self::Quit),
            ("/block", user) => return about(AccessAction::Block, user),
            ("/unblock", user) => return about(AccessAction::Unblock, user),
            ("/report", reason) => {
                return about(
                    AccessAction::Report { message_ids: None, reason: reason.into() },
                    "",
                );
            }
            ("/history", _) => DatabaseCommand::History,
            ("/safety", _) => DatabaseCommand::Safety,
            ("/confirm", _) => DatabaseCommand::Confirm,
            ("/retry", _) => DatabaseCommand::Retry,
            ("/cancel", _) => DatabaseCommand::Cancel,
            ("/devices", _) => DatabaseCommand::Devices,
            ("/reply" | "/edit" | "/react", _) if line.contains(LINK_CODE_PREFIX) => {
                return text_to_send(line).map(Self::Message);
            }
            ("/reply" | "/edit", "") => return Err(format!("{command} needs a text")),
            ("/file" | "/asfile" | "/save", "") => return Err(format!("{command} needs a path")),
            ("/reply", text) => DatabaseCommand::Content(ContentCommand::Reply, text),
            ("/react", emoji) => DatabaseCommand::Content(ContentCommand::React, emoji),
            ("/edit", text) => DatabaseCommand::Content(ContentCommand::Edit, text),
            ("/delete", "") => DatabaseCommand::Content(ContentCommand::Delete, ""),
            ("/file", path) => DatabaseCommand::Content(ContentCommand::File, path),
            ("/asfile", path) => DatabaseCommand::Content(ContentCommand::AsFile, path),
            ("/save", path) => DatabaseCommand::Content(ContentCommand::Save, path),
            ("/search", "") => return Err("/search needs a text".to_owned()),
            ("/search", text) => DatabaseCommand::Search(text),
            ("/link", "") => {
                return Err("/link needs the code that the new device shows".to_owned());
            }
            ("/link", code) => DatabaseCommand::Link(code),
            ("/remove", device) => match device.parse() {
                Ok(device) => DatabaseCommand::Remove(device),
                Err(_) => return Err("/remove needs the number of a device".to_owned()),
            },
            _ => return text_to_send(line).map(Self::Message),
        }))
    }
}

/// Returns the message text for a typed line, or an error that says why nothing is sent.
fn text_to_send(line: &str) -> Result<&str, String> {
    if line.contains(LINK_CODE_PREFIX) {
        return Err("not sent: the code of a new device is secret".to_owned());
    }
    match line.trim_start().strip_prefix('/') {
        Some(text) if text.starts_with('/') => Ok(text),
        Some(text) => {
            let command = text.split(char::is_whitespace).next().unwrap_or_default();
            Err(format!("not sent: `/{command}` is not a command; //{command} sends it as text"))
        }
        None => Ok(line),
    }
}

/// The lines that `/help` shows.
pub(super) fn format_help(has_database: bool, is_terminal: bool) -> Vec<String> {
    [(DATABASE_HELP, has_database), (COMMON_HELP, true), (KEY_HELP, is_terminal)]
        .iter()
        .filter(|(_, applies)| *applies)
        .flat_map(|(help, _)| help.lines().map(|line| format!("  {line}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::ChatLine::{Access, Database, Empty, Help, Message, Quit};
    use super::DatabaseCommand::{
        Cancel, Confirm, Content, Devices, History, Link, Remove, Retry, Safety, Search,
    };
    use super::*;

    #[test]
    fn commands_are_recognized() {
        assert_eq!(ChatLine::parse(""), Ok(Empty));
        assert_eq!(ChatLine::parse(" /quit "), Ok(Quit));
        assert_eq!(ChatLine::parse("/search  a train "), Ok(Database(Search("a train"))));
        assert_eq!(ChatLine::parse("/remove 2"), Ok(Database(Remove(2))));
        let code = "switchboard-link:AgB3";
        assert_eq!(ChatLine::parse(&format!("/link {code}")), Ok(Database(Link(code))));
    }

    #[test]
    fn mistyped_commands_and_link_codes_are_not_sent() {
        for line in ["hello /help", "1/2 and http://x"] {
            assert_eq!(ChatLine::parse(line), Ok(Message(line)));
        }
        assert_eq!(ChatLine::parse("//shrug at it"), Ok(Message("/shrug at it")));
        let mistyped = ChatLine::parse("/saftey now").unwrap_err();
        assert!(mistyped.contains("`/saftey`"), "{mistyped}");
        let code = "add switchboard-link:AgB3";
        for line in ["/link", "/remove", "/remove two", "/search", " /lnik x", code] {
            assert!(ChatLine::parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_help_names_every_command() {
        // A new command has to be added here, and to the list below.
        let is_in_help = |line: &ChatLine<'_>| match line {
            Empty | Help => false,
            Database(History | Search(_) | Safety | Confirm | Retry | Cancel)
            | Database(Devices | Link(_) | Remove(_) | Content(..))
            | Access(..)
            | Quit
            | Message(_) => true,
        };
        let expected = [
            Database(History),
            Database(Search("TEXT")),
            Database(Content(ContentCommand::Reply, "TEXT")),
            Database(Content(ContentCommand::React, "EMOJI")),
            Database(Content(ContentCommand::Edit, "TEXT")),
            Database(Content(ContentCommand::Delete, "")),
            Database(Content(ContentCommand::File, "PATH")),
            Database(Content(ContentCommand::AsFile, "PATH")),
            Database(Content(ContentCommand::Save, "DIR")),
            Database(Safety),
            Database(Confirm),
            Database(Retry),
            Database(Cancel),
            Database(Devices),
            Database(Link("CODE")),
            Database(Remove(2)),
            Access(AccessAction::Block, None),
            Access(AccessAction::Unblock, None),
            Access(AccessAction::Report { message_ids: None, reason: "TEXT".into() }, None),
            Quit,
            Message("/TEXT"),
        ];
        assert!(expected.iter().all(is_in_help));
        let help = format_help(true, false);
        let examples = help.iter().map(|line| line.trim().split("  ").next().unwrap_or_default());
        let examples: Vec<String> = examples.map(|example| example.replace("DEV", "2")).collect();
        let named: Vec<_> = examples.iter().map(|line| ChatLine::parse(line).unwrap()).collect();
        assert_eq!(named, expected);
    }
}
