//! `COMMAND DOCS`. `redis-cli` replaces its own hints with this reply, so it has all arguments.
//!
//! Each paragraph of `docs.txt` has the name of a group, and then lines of `name; syntax; summary`.
//! In the syntax, `[a]` is optional, `(a b)` belongs together, `a | b` in brackets is a choice,
//! `a ...` repeats, and `EX=seconds` is a token with a value.

use bytes::Bytes;

use crate::{RespReply, replies::name_fields};

struct CommandDoc {
    group: &'static str,
    /// A subcommand follows its command after `|`.
    name: &'static str,
    syntax: &'static str,
    summary: &'static str,
}

#[derive(Default)]
struct ArgumentDoc {
    name: String,
    kind: &'static str,
    token: Option<&'static str>,
    flags: Vec<RespReply>,
    parts: Vec<Self>,
}

/// Describes all commands if `names` is empty. Unknown names are left out, as in Redis.
pub(super) fn describe(names: &[Bytes]) -> RespReply {
    let all = list_docs();
    let selected = all.iter().filter(|doc| match names {
        [] => !doc.name.contains('|'),
        _ => names.iter().any(|name| name.eq_ignore_ascii_case(doc.name.as_bytes())),
    });
    name_fields(selected.map(|doc| (doc.name, doc.to_reply(&all))))
}

fn list_docs() -> Vec<CommandDoc> {
    let mut docs = Vec::new();
    let mut group = "";
    for line in include_str!("docs.txt").lines() {
        match Vec::from_iter(line.split("; "))[..] {
            [name, syntax, summary] => docs.push(CommandDoc { group, name, syntax, summary }),
            _ => group = line,
        }
    }
    docs
}

impl CommandDoc {
    fn to_reply(&self, all: &[Self]) -> RespReply {
        let mut fields = vec![
            ("summary", RespReply::text(self.summary)),
            ("group", RespReply::text(self.group)),
        ];
        let mut syntax = self.syntax;
        if !syntax.is_empty() {
            fields.push(("arguments", describe_arguments(take_group(&mut syntax).parts)));
        }
        let prefix = format!("{}|", self.name);
        let subcommands = all.iter().filter(|doc| doc.name.starts_with(&prefix));
        let subcommands = Vec::from_iter(subcommands.map(|doc| (doc.name, doc.to_reply(&[]))));
        if !subcommands.is_empty() {
            fields.push(("subcommands", name_fields(subcommands)));
        }
        name_fields(fields)
    }
}

fn describe_arguments(arguments: Vec<ArgumentDoc>) -> RespReply {
    RespReply::Array(arguments.into_iter().map(ArgumentDoc::into_reply).collect())
}

impl ArgumentDoc {
    fn from_word(word: &'static str) -> Self {
        let (name, kind, token) = match word.split_once('=') {
            Some((token, name)) => (name, "string", Some(token)),
            None if word.starts_with(char::is_uppercase) => (word, "pure-token", Some(word)),
            None if matches!(word, "key" | "newkey" | "destination") => (word, "key", None),
            None => (word, "string", None),
        };
        Self { name: name.to_lowercase(), kind, token, ..Self::default() }
    }

    fn into_reply(self) -> RespReply {
        let mut fields =
            vec![("name", RespReply::text(self.name)), ("type", RespReply::text(self.kind))];
        fields.extend(self.token.map(|token| ("token", RespReply::text(token))));
        if !self.flags.is_empty() {
            fields.push(("flags", RespReply::Set(self.flags)));
        }
        if !self.parts.is_empty() {
            fields.push(("arguments", describe_arguments(self.parts)));
        }
        name_fields(fields)
    }
}

/// Removes the arguments up to the closing bracket, or up to the end.
fn take_group(rest: &mut &'static str) -> ArgumentDoc {
    let mut kind = "block";
    let mut parts = Vec::<ArgumentDoc>::new();
    loop {
        match take_word(rest) {
            "" | "]" | ")" => break,
            "|" => kind = "oneof",
            "..." => {
                if let Some(last) = parts.last_mut() {
                    last.flags.push(RespReply::status("multiple"));
                }
            }
            "(" => parts.push(take_group(rest)),
            "[" => {
                let mut group = take_group(rest);
                let mut part = if group.parts.len() == 1 { group.parts.remove(0) } else { group };
                part.flags.push(RespReply::status("optional"));
                parts.push(part);
            }
            word => parts.push(ArgumentDoc::from_word(word)),
        }
    }
    let name = Vec::from_iter(parts.iter().map(|part| part.name.as_str())).join("-");
    ArgumentDoc { name, kind, parts, ..ArgumentDoc::default() }
}

/// A bracket is a word of its own.
fn take_word(rest: &mut &'static str) -> &'static str {
    let text = rest.trim_start();
    let len = text.find([' ', '[', ']', '(', ')']).map_or(text.len(), |end| end.max(1));
    *rest = &text[len..];
    &text[..len]
}
