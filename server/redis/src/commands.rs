//! The table of commands, and the checks that all of them pass.

mod config;
mod expiries;
mod fields;
mod info;
mod keys;
mod numbers;
mod scan;
mod scripts;
mod string_parts;
mod strings;
mod subscriptions;
mod transactions;

use CommandHandler::{Connection, Data, Listening, Queued, Transaction};
use KeyArguments::{All, First, NoKey, Pairs, Two};
use bytes::Bytes;
use switchboard_api::limits::{ITEMS_PER_BATCH_MAX, VALUE_BYTES_MAX};
use switchboard_engine::{
    FieldAction,
    ValueKind::{Hash, Set},
};

use self::{
    expiries::TimeUnit,
    fields::count_changed,
    subscriptions::{subscribe, unsubscribe},
};
use crate::{
    RespError, RespReply,
    execution::plan::{CommandPlan, NOT_IN_SCRIPT, PlanCommand},
    limits::{RESP_ARGUMENTS_MAX, RESP_COMMAND_BYTES_MAX},
    parser::ParsedCommand,
    replies::{parse_number, quote, unknown_subcommand},
    results::RespResult,
    server::channels::NameKind::{Channel, Pattern},
    session::RespSession,
};

/// Which arguments are keys.
#[derive(Clone, Copy)]
enum KeyArguments {
    NoKey,
    First,
    Two,
    All,
    /// Each is followed by its value.
    Pairs,
}

type SessionHandler = fn(&mut RespSession, &[Bytes]) -> RespResult<()>;

/// Adds the steps of a command. It gets the arguments, whose number has been checked.
#[derive(Clone, Copy)]
enum CommandHandler {
    /// A script may call it.
    Data(PlanCommand),
    /// A transaction may contain it.
    Queued(SessionHandler),
    /// It changes the connection at once, so a watched transaction could not leave it out.
    Connection(SessionHandler),
    /// It has several replies, so no transaction may contain it.
    Listening(SessionHandler),
    /// It takes effect at once, also after `MULTI`.
    Transaction(SessionHandler),
}

/// The name; the number of words with the name, or its negative for "at least"; the keys; the handler.
type RespCommand = (&'static str, i64, KeyArguments, CommandHandler);

/// The most frequent commands come first.
#[rustfmt::skip]
const COMMANDS: &[RespCommand] = &[
    ("get", 2, First, Data(|p, a| strings::get(p, &a[0]))),
    ("set", -3, First, Data(|p, a| strings::set(p, &a[0], &a[1], &a[2..]))),
    ("expire", -3, First, Data(|p, a| expiries::expire(p, a, TimeUnit::Seconds, "expire"))),
    ("setex", 4, First, Data(|p, a| strings::set_with_ttl(p, a, TimeUnit::Seconds, "setex"))),
    ("psetex", 4, First, Data(|p, a| strings::set_with_ttl(p, a, TimeUnit::Millis, "psetex"))),
    ("setnx", 3, First, Data(|p, a| strings::set_if_absent(p, &a[0], &a[1]))),
    ("getex", -2, First, Data(|p, a| strings::get_and_touch(p, &a[0], &a[1..]))),
    ("getdel", 2, First, Data(|p, a| strings::get_and_delete(p, &a[0]))),
    ("getset", 3, First, Data(|p, a| strings::set(p, &a[0], &a[1], &[Bytes::from_static(b"get")]))),
    ("mget", -2, All, Data(strings::get_many)),
    ("mset", -3, Pairs, Data(strings::set_many)),
    ("msetnx", -3, Pairs, Data(strings::set_many_if_absent)),
    ("delex", -2, First, Data(|p, a| strings::delete_with_option(p, &a[0], &a[1..]))),
    ("delifeq", 3, First, Data(|p, a| strings::delete_if(p, &a[0], &a[1], true))),
    ("incr", 2, First, Data(|p, a| strings::add(p, &a[0], 1))),
    ("decr", 2, First, Data(|p, a| strings::add(p, &a[0], -1))),
    ("incrby", 3, First, Data(|p, a| strings::add(p, &a[0], parse_number(&a[1])?))),
    ("decrby", 3, First, Data(|p, a| strings::subtract(p, &a[0], parse_number(&a[1])?))),
    ("incrbyfloat", 3, First, Data(|p, a| strings::add_float(p, &a[0], &a[1]))),
    ("strlen", 2, First, Data(|p, a| string_parts::length(p, &a[0]))),
    ("append", 3, First, Data(|p, a| string_parts::append(p, &a[0], &a[1]))),
    ("getrange", 4, First, Data(string_parts::get_range)),
    ("substr", 4, First, Data(string_parts::get_range)),
    ("setrange", 4, First, Data(string_parts::set_range)),

    ("del", -2, All, Data(keys::delete)),
    ("unlink", -2, All, Data(keys::delete)),
    ("exists", -2, All, Data(keys::count_existing)),
    ("touch", -2, All, Data(keys::count_existing)),
    ("type", 2, First, Data(|p, a| keys::type_of(p, &a[0]))),
    ("rename", 3, Two, Data(|p, a| keys::rename(p, a, true))),
    ("renamenx", 3, Two, Data(|p, a| keys::rename(p, a, false))),
    ("dump", 2, First, Data(|p, a| keys::dump(p, &a[0]))),
    ("restore", -4, First, Data(keys::restore)),
    ("pexpire", -3, First, Data(|p, a| expiries::expire(p, a, TimeUnit::Millis, "pexpire"))),
    ("expireat", -3, First, Data(|p, a| expiries::expire(p, a, TimeUnit::UnixSeconds, "expireat"))),
    ("pexpireat", -3, First, Data(|p, a| expiries::expire(p, a, TimeUnit::UnixMillis, "pexpireat"))),
    ("ttl", 2, First, Data(|p, a| expiries::tell::<1_000, false>(p, &a[0]))),
    ("pttl", 2, First, Data(|p, a| expiries::tell::<1, false>(p, &a[0]))),
    ("expiretime", 2, First, Data(|p, a| expiries::tell::<1_000, true>(p, &a[0]))),
    ("pexpiretime", 2, First, Data(|p, a| expiries::tell::<1, true>(p, &a[0]))),
    ("persist", 2, First, Data(|p, a| expiries::persist(p, &a[0]))),

    ("hset", -4, First, Data(|p, a| fields::set(p, "hset", FieldAction::Set, a, count_changed))),
    ("hmset", -4, First, Data(|p, a| fields::set(p, "hmset", FieldAction::Set, a, |_| RespReply::OK))),
    ("hsetnx", 4, First, Data(|p, a| fields::set(p, "hsetnx", FieldAction::Add, a, count_changed))),
    ("hdel", -3, First, Data(|p, a| fields::change_names(p, Hash, FieldAction::Remove, a))),
    ("hincrby", 4, First, Data(fields::add)),
    ("hincrbyfloat", 4, First, Data(fields::add_float)),
    ("hget", 3, First, Data(|p, a| fields::get_one(p, Hash, a, fields::VALUE))),
    ("hmget", -3, First, Data(|p, a| fields::get_many(p, Hash, a, fields::VALUE))),
    ("hexists", 3, First, Data(|p, a| fields::get_one(p, Hash, a, fields::EXISTS))),
    ("hstrlen", 3, First, Data(|p, a| fields::get_one(p, Hash, a, fields::LENGTH))),
    ("hgetall", 2, First, Data(|p, a| fields::get_all(p, &a[0]))),
    ("hkeys", 2, First, Data(|p, a| fields::list_names(p, Hash, &a[0]))),
    ("hvals", 2, First, Data(|p, a| fields::list_values(p, &a[0]))),
    ("hlen", 2, First, Data(|p, a| p.inspect(&a[0], |value| fields::count(value, Hash)))),
    ("hscan", -3, First, Data(|p, a| fields::scan(p, Hash, a))),
    ("sadd", -3, First, Data(|p, a| fields::change_names(p, Set, FieldAction::Add, a))),
    ("srem", -3, First, Data(|p, a| fields::change_names(p, Set, FieldAction::Remove, a))),
    ("sismember", 3, First, Data(|p, a| fields::get_one(p, Set, a, fields::EXISTS))),
    ("smismember", -3, First, Data(|p, a| fields::get_many(p, Set, a, fields::EXISTS))),
    ("smembers", 2, First, Data(|p, a| fields::list_names(p, Set, &a[0]))),
    ("scard", 2, First, Data(|p, a| p.inspect(&a[0], |value| fields::count(value, Set)))),
    ("sscan", -3, First, Data(|p, a| fields::scan(p, Set, a))),

    ("evalsha", -3, NoKey, Queued(|s, a| scripts::evaluate_known(s, a, plan_for_script))),
    ("eval", -3, NoKey, Queued(|s, a| scripts::evaluate(s, a, plan_for_script))),
    ("script", -2, NoKey, Connection(scripts::manage)),
    ("multi", 1, NoKey, Transaction(|s, _| transactions::begin(s))),
    ("exec", 1, NoKey, Transaction(|s, _| execute_transaction(s))),
    ("discard", 1, NoKey, Transaction(|s, _| transactions::discard(s))),
    ("watch", -2, All, Transaction(transactions::watch)),
    ("unwatch", 1, NoKey, Queued(|s, _| transactions::unwatch(s))),

    ("publish", 3, NoKey, Data(|p, a| subscriptions::publish(p, &a[0], &a[1]))),
    ("subscribe", -2, NoKey, Listening(|s, a| subscribe(s, "subscribe", Channel, a))),
    ("psubscribe", -2, NoKey, Listening(|s, a| subscribe(s, "psubscribe", Pattern, a))),
    ("unsubscribe", -1, NoKey, Listening(|s, a| unsubscribe(s, "unsubscribe", Channel, a))),
    ("punsubscribe", -1, NoKey, Listening(|s, a| unsubscribe(s, "punsubscribe", Pattern, a))),

    ("scan", -2, NoKey, Data(|p, a| scan::scan(p, &a[0], &a[1..]))),
    ("keys", 2, NoKey, Data(|p, a| scan::list_all(p, &a[0]))),
    ("dbsize", 1, NoKey, Data(|p, _| scan::count_keys(p))),
    ("flushdb", -1, NoKey, Data(|p, a| keys::flush(p, false, a))),
    ("flushall", -1, NoKey, Data(|p, a| keys::flush(p, true, a))),

    ("ping", -1, NoKey, Queued(RespSession::ping)),
    ("echo", 2, NoKey, Data(|p, a| p.reply(RespReply::text(a[0].clone())))),
    ("hello", -1, NoKey, Connection(RespSession::hello)),
    ("auth", -2, NoKey, Connection(RespSession::auth)),
    ("select", 2, NoKey, Connection(|s, a| s.select(&a[0]))),
    ("client", -2, NoKey, Connection(RespSession::client)),
    ("info", -1, NoKey, Data(info::describe_server)),
    ("time", 1, NoKey, Data(|p, _| info::tell_time(p))),
    ("config", -2, NoKey, Data(config::configure)),
    ("command", -1, NoKey, Data(describe_commands)),
    ("reset", 1, NoKey, Transaction(|s, _| s.reset())),
    ("quit", -1, NoKey, Transaction(|s, _| s.quit())),
];

fn find(name: &[u8]) -> Option<&'static RespCommand> {
    COMMANDS.iter().find(|command| name.eq_ignore_ascii_case(command.0.as_bytes()))
}

fn has_right_count((_, arity, ..): &RespCommand, words: &[Bytes]) -> bool {
    if *arity > 0 { words.len() as i64 == *arity } else { words.len() as i64 >= -arity }
}

/// Adds the steps of a command to the session's pipeline: all of them, or only an error.
pub(crate) fn plan(session: &mut RespSession, command: &ParsedCommand<'_>) {
    let checked = match command {
        ParsedCommand::Words(words @ [_, ..]) => check(session, words).map(|it| (it, *words)),
        _ => Err(RespError::new(format!(
            "ERR the command is too large: the limits are {VALUE_BYTES_MAX} bytes for a value, \
             {RESP_COMMAND_BYTES_MAX} bytes in all, and {RESP_ARGUMENTS_MAX} arguments"
        ))),
    };
    let planned = match (checked, &mut session.transaction) {
        (Ok((handler @ Transaction(_), words)), _) | (Ok((handler, words)), None) => {
            return plan_checked(session, handler, words);
        }
        (Ok((_, words)), Some(queued)) => queued.push(words),
        (Err(error), _) => Err(error),
    };
    if let Err(error) = planned.and_then(|()| session.plan().reply(RespReply::status("QUEUED"))) {
        session.transaction.iter_mut().for_each(|queued| queued.has_error = true);
        session.refuse(error);
    }
}

fn check(session: &mut RespSession, words: &[Bytes]) -> RespResult<CommandHandler> {
    let Some(command @ &(name, _, _, handler)) = find(&words[0]) else {
        return Err(refuse_unknown(session, &words[0]));
    };
    if !has_right_count(command, words) {
        return Err(RespError::argument_count(name));
    }
    if !session.is_logged_in() && !matches!(name, "auth" | "hello" | "quit" | "reset") {
        return Err(RespSession::no_login());
    }
    let is_refused = match handler {
        Listening(_) => session.transaction.is_some(),
        Connection(_) => session.transaction.is_some() && session.is_watching(),
        _ => false,
    };
    if is_refused {
        return Err(RespError::new("ERR Command not allowed inside a transaction"));
    }
    if session.is_only_listening()
        && !matches!((name, handler), ("ping" | "quit" | "reset", _) | (_, Listening(_)))
    {
        return Err(RespError::new(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        )));
    }
    Ok(handler)
}

fn plan_checked(session: &mut RespSession, handler: CommandHandler, words: &[Bytes]) {
    let earlier_steps = session.plan().steps.len();
    let planned = match handler {
        Data(plan) => plan(session.plan(), &words[1..]),
        Queued(plan) | Connection(plan) | Listening(plan) | Transaction(plan) => {
            plan(session, &words[1..])
        }
    };
    if let Err(error) = planned {
        session.plan().steps.truncate(earlier_steps);
        session.refuse(error);
    }
}

fn execute_transaction(session: &mut RespSession) -> RespResult<()> {
    transactions::execute(session, |session, words| {
        find(&words[0]).into_iter().for_each(|command| plan_checked(session, command.3, words));
    })
}

/// Adds the steps of a command of `redis.call`.
fn plan_for_script(plan: &mut CommandPlan, words: &[Bytes]) -> RespResult<()> {
    match words.first().and_then(|name| find(name)) {
        None => Err(RespError::new("ERR Unknown Redis command called from script")),
        Some(command) if !has_right_count(command, words) => {
            Err(RespError::new("ERR Wrong number of args calling Redis command from script"))
        }
        Some((.., Data(handler))) => handler(plan, &words[1..]),
        Some(("ping", ..)) => plan.reply(RespReply::status("PONG")),
        Some(_) => Err(NOT_IN_SCRIPT),
    }
}

fn refuse_unknown(session: &mut RespSession, name: &[u8]) -> RespError {
    let name = quote(name);
    // Any web page can make a browser post to this port, with commands in the body.
    if matches!(&name.to_ascii_lowercase()[..], "post" | "host:") {
        session.is_closing = true;
        return RespError::new("ERR this port speaks the Redis protocol, not HTTP");
    }
    RespError::new(format!(
        "ERR unknown command '{name}': Switchboard has only those in COMMAND LIST"
    ))
}

fn describe_commands(plan: &mut CommandPlan, mut arguments: &[Bytes]) -> RespResult<()> {
    let subcommand = arguments.split_off_first().map(|it| quote(it).to_ascii_lowercase());
    match (subcommand.as_deref().unwrap_or("info"), arguments) {
        ("info", []) => {
            plan.reply_later(|| RespReply::Array(COMMANDS.iter().map(describe).collect()))
        }
        ("info", names) if names.len() <= ITEMS_PER_BATCH_MAX => {
            let find = |name: &Bytes| find(name).map_or(RespReply::NULL, describe);
            let names = names.to_vec();
            plan.reply_later(move || RespReply::Array(names.iter().map(find).collect()))
        }
        ("info", _) => Err(RespError::argument_count("command|info")),
        ("count", []) => plan.reply(RespReply::Integer(COMMANDS.len() as i64)),
        ("list", []) => plan.reply_later(|| {
            RespReply::Array(COMMANDS.iter().map(|it| RespReply::text(it.0)).collect())
        }),
        // After this error for DOCS, `redis-cli` uses its own help.
        (name, _) => Err(unknown_subcommand(name, "COUNT, INFO or LIST")),
    }
}

/// Name, arity, flags, first key, last key, step between keys, and four lists that are empty here.
fn describe((name, arity, keys, _): &RespCommand) -> RespReply {
    let places = match keys {
        NoKey => [0, 0, 0],
        First => [1, 1, 1],
        Two => [1, 2, 1],
        All => [1, -1, 1],
        Pairs => [1, -1, 2],
    };
    let empty = || RespReply::Array(Vec::new());
    let mut fields = vec![RespReply::text(*name), RespReply::Integer(*arity), empty()];
    fields.extend(places.map(RespReply::Integer));
    fields.resize_with(10, empty);
    RespReply::Array(fields)
}
