//! The table of commands.

use KeyArguments::{All, First, NoKey};
use bytes::Bytes;
use switchboard_api::limits::VALUE_BYTES_MAX;

use super::{
    expiries::{self, TimeUnit},
    parser::ParsedCommand,
    replies::{RespError, RespReply, parse_number, quote},
    scan,
    session::{self, RespSession},
    step::RespResult,
    strings,
};
use crate::limits::{RESP_ARGUMENTS_MAX, RESP_COMMAND_BYTES_MAX};

/// Which arguments are keys.
#[derive(Clone, Copy)]
enum KeyArguments {
    NoKey = 0,
    First = 1,
    All = -1,
}

/// The name; the number of words with the name, or its negative for "at least"; the keys; and the
/// function that adds the steps. That function gets the arguments, whose number has been checked.
type RespCommand =
    (&'static str, i64, KeyArguments, fn(&mut RespSession, &[Bytes]) -> RespResult<()>);

/// The most frequent commands come first.
const COMMANDS: &[RespCommand] = &[
    ("get", 2, First, |s, a| strings::get(s, &a[0])),
    ("set", -3, First, |s, a| strings::set(s, &a[0], &a[1], &a[2..])),
    ("expire", -3, First, |s, a| expiries::expire(s, a, TimeUnit::Seconds, "expire")),
    ("setex", 4, First, |s, a| strings::set_with_ttl(s, a, TimeUnit::Seconds, "setex")),
    ("psetex", 4, First, |s, a| strings::set_with_ttl(s, a, TimeUnit::Millis, "psetex")),
    ("setnx", 3, First, |s, a| strings::set_if_absent(s, &a[0], &a[1])),
    ("getex", -2, First, |s, a| strings::get_and_touch(s, &a[0], &a[1..])),
    ("getdel", 2, First, |s, a| strings::get_and_delete(s, &a[0])),
    ("mget", -2, All, strings::get_many),
    ("del", -2, All, strings::delete),
    ("unlink", -2, All, strings::delete),
    ("exists", -2, All, strings::count_existing),
    ("type", 2, First, |s, a| strings::type_of(s, &a[0])),
    ("strlen", 2, First, |s, a| strings::length(s, &a[0])),
    ("incr", 2, First, |s, a| strings::add(s, &a[0], 1)),
    ("decr", 2, First, |s, a| strings::add(s, &a[0], -1)),
    ("incrby", 3, First, |s, a| strings::add(s, &a[0], parse_number(&a[1])?)),
    ("decrby", 3, First, |s, a| strings::subtract(s, &a[0], parse_number(&a[1])?)),
    ("pexpire", -3, First, |s, a| expiries::expire(s, a, TimeUnit::Millis, "pexpire")),
    ("expireat", -3, First, |s, a| expiries::expire(s, a, TimeUnit::UnixSeconds, "expireat")),
    ("pexpireat", -3, First, |s, a| expiries::expire(s, a, TimeUnit::UnixMillis, "pexpireat")),
    ("ttl", 2, First, |s, a| expiries::time_left::<1_000>(s, &a[0])),
    ("pttl", 2, First, |s, a| expiries::time_left::<1>(s, &a[0])),
    ("persist", 2, First, |s, a| expiries::persist(s, &a[0])),
    ("scan", -2, NoKey, |s, a| scan::scan(s, &a[0], &a[1..])),
    ("dbsize", 1, NoKey, |s, _| scan::count_keys(s)),
    ("hello", -1, NoKey, RespSession::hello),
    ("auth", -2, NoKey, RespSession::auth),
    ("select", 2, NoKey, |s, a| s.select(&a[0])),
    ("client", -2, NoKey, |s, a| s.client(&a[0], &a[1..])),
    ("ping", -1, NoKey, ping),
    ("echo", 2, NoKey, ping),
    ("info", -1, NoKey, session::describe_server),
    ("command", -1, NoKey, describe_commands),
    ("quit", -1, NoKey, quit),
];

fn find(name: &[u8]) -> Option<&'static RespCommand> {
    COMMANDS.iter().find(|command| name.eq_ignore_ascii_case(command.0.as_bytes()))
}

/// Adds the steps of a command to the session's pipeline: all of them, or only an error.
pub(super) fn plan(session: &mut RespSession, command: &ParsedCommand<'_>) {
    let earlier_steps = session.pipeline.steps.len();
    let planned = match command {
        ParsedCommand::Words([name, arguments @ ..]) => plan_words(session, name, arguments),
        _ => Err(RespError::new(format!(
            "ERR the command is too large: the limits are {VALUE_BYTES_MAX} bytes for a value, \
             {RESP_COMMAND_BYTES_MAX} bytes in all, and {RESP_ARGUMENTS_MAX} arguments"
        ))),
    };
    if let Err(error) = planned {
        session.pipeline.steps.truncate(earlier_steps);
        session.refuse(error);
    }
}

fn plan_words(session: &mut RespSession, name: &[u8], arguments: &[Bytes]) -> RespResult<()> {
    let command = find(name).filter(|it| !session.is_in_transaction || it.0 == "quit");
    let Some((name, arity, _, plan)) = command else { return refuse(session, name) };
    let words = arguments.len() as i64 + 1;
    if words < arity.abs() || (*arity > 0 && words > *arity) {
        return Err(RespError::argument_count(name));
    }
    if !session.is_logged_in() && !matches!(*name, "auth" | "hello" | "quit") {
        return Err(RespSession::no_login());
    }
    plan(session, arguments)
}

/// Clients send a whole transaction without waiting. If only `MULTI` were refused, the commands
/// after it would take effect.
fn refuse(session: &mut RespSession, name: &[u8]) -> RespResult<()> {
    let name = quote(name);
    let error = match (&name.to_ascii_lowercase()[..], session.is_in_transaction) {
        // Any web page can make a browser post to this port, with commands in the body.
        ("post" | "host:", _) => {
            session.is_closing = true;
            "ERR this port speaks the Redis protocol, not HTTP".to_owned()
        }
        ("multi", false) | ("discard", true) => {
            session.is_in_transaction = !session.is_in_transaction;
            return session.reply(RespReply::OK);
        }
        ("exec", true) => {
            session.is_in_transaction = false;
            "EXECABORT Switchboard has no transactions: nothing was executed".to_owned()
        }
        (_, true) => {
            "ERR Switchboard has no transactions: send the commands without MULTI".to_owned()
        }
        (_, false) => {
            format!("ERR unknown command '{name}': Switchboard has only those in COMMAND LIST")
        }
    };
    Err(RespError::new(error))
}

fn ping(session: &mut RespSession, arguments: &[Bytes]) -> RespResult<()> {
    match arguments {
        [] => session.reply(RespReply::Status("PONG")),
        [text] => session.reply(RespReply::text(text.clone())),
        _ => Err(RespError::argument_count("ping")),
    }
}

fn quit(session: &mut RespSession, _: &[Bytes]) -> RespResult<()> {
    session.is_closing = true;
    session.reply(RespReply::OK)
}

fn describe_commands(session: &mut RespSession, mut arguments: &[Bytes]) -> RespResult<()> {
    let subcommand = arguments.split_off_first().map(|it| quote(it).to_ascii_lowercase());
    session.reply(match (subcommand.as_deref().unwrap_or("info"), arguments) {
        ("info", []) => RespReply::Array(COMMANDS.iter().map(describe).collect()),
        ("info", names) => {
            let find = |name: &Bytes| find(name).map_or(RespReply::NULL, describe);
            RespReply::Array(names.iter().map(find).collect())
        }
        ("count", []) => RespReply::Integer(COMMANDS.len() as i64),
        ("list", []) => RespReply::Array(COMMANDS.iter().map(|it| RespReply::text(it.0)).collect()),
        // After this error for DOCS, `redis-cli` uses its own help.
        (name, _) => {
            let known = "Try COUNT, INFO or LIST.";
            return Err(RespError::new(format!("ERR unknown subcommand '{name}'. {known}")));
        }
    })
}

/// Name, arity, flags, first key, last key, step between keys, and four lists that are empty here.
fn describe((name, arity, keys, _): &RespCommand) -> RespReply {
    let (empty, last_key) = (|| RespReply::Array(Vec::new()), *keys as i64);
    let mut fields = vec![RespReply::text(*name), RespReply::Integer(*arity), empty()];
    fields.extend([last_key.abs(), last_key, last_key.abs()].map(RespReply::Integer));
    fields.resize_with(10, empty);
    RespReply::Array(fields)
}
