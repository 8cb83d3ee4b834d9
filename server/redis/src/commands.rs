//! The table of commands, and the checks that all of them pass. `commands/docs.txt` has their syntax.

mod clients;
mod diagnosis;
mod docs;
mod expiries;
mod fields;
mod info;
mod keys;
mod numbers;
mod scan;
mod scripts;
mod sorted_ranges;
mod sorted_sets;
mod strings;
mod subscriptions;
mod transactions;

use std::{
    ops::Range,
    sync::{Arc, LazyLock},
};

use CommandHandler::{Connection, Database, Keyless, Listening, Queued, Read, Transaction, Write};
use KeyArguments::{All, First, Joint, JointPairs, Listed, NoKey, Pairs, Second, Two};
use bytes::Bytes;
use switchboard_api::limits::{ITEMS_PER_BATCH_MAX, VALUE_BYTES_MAX};
use switchboard_engine::{
    ValueKind::{Hash, Set, SortedSet},
    internal::FieldAction,
};
use switchboard_node::StoreNode;

use self::{
    expiries::TimeUnit,
    fields::count_changed,
    sorted_ranges::RangeUnit::{Rank, Score},
    subscriptions::{publish, publish_from_script, subscribe, unsubscribe},
};
use crate::{
    RespError, RespReply,
    limits::RESP_ARGUMENTS_MAX,
    notices::NoticeKind::{Publication, ShardPublication},
    plan::{CommandPlan, PlannedWork},
    replies::{parse_number, quote, unknown_subcommand},
    results::{RespResult, WHOLE_DATABASE},
    server::{
        channels::NameKind::{Channel, Pattern, ShardChannel},
        clients::FullCommandId,
        stats::CommandId,
    },
    session::{CommandAction, RespSession, SessionHandler},
    step::{
        batch::RespBatch,
        call::{DataCommand, DataHandler, KeyArguments},
        encoding::decode_steps,
        reply_room::ReplyRoom,
    },
};

/// Gets the arguments of a command, whose number has been checked.
#[derive(Clone, Copy)]
enum CommandHandler {
    /// It runs at the leader: alone, in a transaction or in a script.
    Read(DataHandler),
    /// The same, but it may change values.
    Write(DataHandler),
    /// It is no step of its own, and has a second form for scripts.
    Keyless(SessionHandler, DataHandler),
    /// It uses a whole database, so it cannot be part of a step.
    Database(SessionHandler),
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

/// The first row of the table.
pub(crate) const GET: CommandId = 0;

#[rustfmt::skip]
const COMMANDS: &[RespCommand] = &[
    ("get", 2, First, Read(|k, a| strings::get(k, &a[0]))),
    ("set", -3, First, Write(|k, a| strings::set(k, &a[0], &a[1], &a[2..]))),
    ("expire", -3, First, Write(|k, a| expiries::expire(k, a, TimeUnit::Seconds, "expire"))),
    ("setex", 4, First, Write(|k, a| strings::set_with_ttl(k, a, TimeUnit::Seconds, "setex"))),
    ("psetex", 4, First, Write(|k, a| strings::set_with_ttl(k, a, TimeUnit::Millis, "psetex"))),
    ("setnx", 3, First, Write(|k, a| strings::set_if_absent(k, &a[0], &a[1]))),
    ("getex", -2, First, Write(|k, a| strings::get_and_touch(k, &a[0], &a[1..]))),
    ("getdel", 2, First, Write(|k, a| strings::get_and_delete(k, &a[0]))),
    ("getset", 3, First, Write(|k, a| strings::set(k, &a[0], &a[1], &[Bytes::from_static(b"get")]))),
    ("mget", -2, Listed, Read(strings::get_many)),
    ("mset", -3, Pairs, Write(strings::set_many)),
    ("msetnx", -3, JointPairs, Write(strings::set_many_if_absent)),
    ("delex", -2, First, Write(|k, a| strings::delete_with_option(k, &a[0], &a[1..]))),
    ("delifeq", 3, First, Write(|k, a| strings::delete_if(k, &a[0], &a[1], true))),
    ("incr", 2, First, Write(|k, a| strings::add(k, &a[0], 1))),
    ("decr", 2, First, Write(|k, a| strings::add(k, &a[0], -1))),
    ("incrby", 3, First, Write(|k, a| strings::add(k, &a[0], parse_number(&a[1])?))),
    ("decrby", 3, First, Write(|k, a| strings::subtract(k, &a[0], parse_number(&a[1])?))),
    ("incrbyfloat", 3, First, Write(|k, a| strings::add_float(k, &a[0], &a[1]))),
    ("strlen", 2, First, Read(|k, a| strings::length(k, &a[0]))),
    ("append", 3, First, Write(|k, a| strings::append(k, &a[0], &a[1]))),
    ("getrange", 4, First, Read(strings::get_range)),
    ("substr", 4, First, Read(strings::get_range)),
    ("setrange", 4, First, Write(strings::set_range)),

    ("del", -2, All, Write(keys::delete)),
    ("unlink", -2, All, Write(keys::delete)),
    ("exists", -2, All, Read(keys::count_existing)),
    ("touch", -2, All, Read(keys::count_existing)),
    ("type", 2, First, Read(|k, a| keys::type_of(k, &a[0]))),
    ("rename", 3, Two, Write(|k, a| keys::rename(k, a, true))),
    ("renamenx", 3, Two, Write(|k, a| keys::rename(k, a, false))),
    ("dump", 2, First, Read(|k, a| keys::dump(k, &a[0]))),
    ("restore", -4, First, Write(keys::restore)),
    ("pexpire", -3, First, Write(|k, a| expiries::expire(k, a, TimeUnit::Millis, "pexpire"))),
    ("expireat", -3, First, Write(|k, a| expiries::expire(k, a, TimeUnit::UnixSeconds, "expireat"))),
    ("pexpireat", -3, First, Write(|k, a| expiries::expire(k, a, TimeUnit::UnixMillis, "pexpireat"))),
    ("ttl", 2, First, Read(|k, a| expiries::tell::<1_000, false>(k, &a[0]))),
    ("pttl", 2, First, Read(|k, a| expiries::tell::<1, false>(k, &a[0]))),
    ("expiretime", 2, First, Read(|k, a| expiries::tell::<1_000, true>(k, &a[0]))),
    ("pexpiretime", 2, First, Read(|k, a| expiries::tell::<1, true>(k, &a[0]))),
    ("persist", 2, First, Write(|k, a| expiries::persist(k, &a[0]))),

    ("hset", -4, First, Write(|k, a| fields::set(k, "hset", FieldAction::Set, a).map(count_changed))),
    ("hmset", -4, First, Write(|k, a| fields::set(k, "hmset", FieldAction::Set, a).map(|_| RespReply::OK))),
    ("hsetnx", 4, First, Write(|k, a| fields::set(k, "hsetnx", FieldAction::Add, a).map(count_changed))),
    ("hdel", -3, First, Write(|k, a| fields::change_names(k, Hash, FieldAction::Remove, a))),
    ("hincrby", 4, First, Write(fields::add)),
    ("hincrbyfloat", 4, First, Write(fields::add_float)),
    ("hget", 3, First, Read(|k, a| fields::get_one(k, Hash, a, fields::VALUE))),
    ("hmget", -3, First, Read(|k, a| fields::get_many(k, Hash, a, fields::VALUE))),
    ("hexists", 3, First, Read(|k, a| fields::get_one(k, Hash, a, fields::EXISTS))),
    ("hstrlen", 3, First, Read(|k, a| fields::get_one(k, Hash, a, fields::LENGTH))),
    ("hgetall", 2, First, Read(|k, a| fields::get_all(k, &a[0]))),
    ("hkeys", 2, First, Read(|k, a| fields::list_names(k, Hash, &a[0]))),
    ("hvals", 2, First, Read(|k, a| fields::list_values(k, &a[0]))),
    ("hlen", 2, First, Read(|k, a| fields::count(k.inspect(&a[0])?, Hash))),
    ("hscan", -3, First, Read(|k, a| fields::scan(k, Hash, a))),
    ("sadd", -3, First, Write(|k, a| fields::change_names(k, Set, FieldAction::Add, a))),
    ("srem", -3, First, Write(|k, a| fields::change_names(k, Set, FieldAction::Remove, a))),
    ("sismember", 3, First, Read(|k, a| fields::get_one(k, Set, a, fields::EXISTS))),
    ("smismember", -3, First, Read(|k, a| fields::get_many(k, Set, a, fields::EXISTS))),
    ("smembers", 2, First, Read(|k, a| fields::list_names(k, Set, &a[0]))),
    ("scard", 2, First, Read(|k, a| fields::count(k.inspect(&a[0])?, Set))),
    ("sscan", -3, First, Read(|k, a| fields::scan(k, Set, a))),
    ("sunionstore", -3, Joint, Write(fields::store_union)),

    ("zadd", -4, First, Write(|k, a| sorted_sets::add(k, a, false))),
    ("zincrby", 4, First, Write(|k, a| sorted_sets::add(k, a, true))),
    ("zrem", -3, First, Write(|k, a| fields::change_names(k, SortedSet, FieldAction::Remove, a))),
    ("zremrangebyscore", 4, First, Write(|k, a| sorted_sets::remove_range(k, a, Score))),
    ("zremrangebyrank", 4, First, Write(|k, a| sorted_sets::remove_range(k, a, Rank))),
    ("zpopmin", -2, First, Write(|k, a| sorted_sets::pop(k, a, false))),
    ("zpopmax", -2, First, Write(|k, a| sorted_sets::pop(k, a, true))),
    ("zcard", 2, First, Read(|k, a| sorted_sets::count(k, &a[0]))),
    ("zscore", 3, First, Read(|k, a| sorted_sets::get_score(k, &a[0], &a[1]))),
    ("zmscore", -3, First, Read(|k, a| sorted_sets::get_scores(k, &a[0], &a[1..]))),
    ("zrank", -3, First, Read(|k, a| sorted_sets::get_rank(k, a, false))),
    ("zrevrank", -3, First, Read(|k, a| sorted_sets::get_rank(k, a, true))),
    ("zcount", 4, First, Read(sorted_ranges::count)),
    ("zrange", -4, First, Read(|k, a| sorted_ranges::list(k, a, None))),
    ("zrevrange", -4, First, Read(|k, a| sorted_ranges::list(k, a, Some((Rank, true))))),
    ("zrangebyscore", -4, First, Read(|k, a| sorted_ranges::list(k, a, Some((Score, false))))),
    ("zrevrangebyscore", -4, First, Read(|k, a| sorted_ranges::list(k, a, Some((Score, true))))),
    ("zscan", -3, First, Read(sorted_ranges::scan)),

    ("evalsha", -3, NoKey, Queued(|s, a| scripts::evaluate_known(s, a, find_data_command))),
    ("eval", -3, NoKey, Queued(|s, a| scripts::evaluate(s, a, find_data_command))),
    ("script", -2, NoKey, Connection(scripts::manage)),
    ("multi", 1, NoKey, Transaction(|s, _| transactions::begin(s))),
    ("exec", 1, NoKey, Transaction(|s, _| transactions::execute(s))),
    ("discard", 1, NoKey, Transaction(|s, _| transactions::discard(s))),
    ("watch", -2, All, Transaction(transactions::watch)),
    ("unwatch", 1, NoKey, Queued(|s, _| transactions::unwatch(s))),

    ("publish", 3, NoKey, Keyless(|s, a| publish(&mut s.plan, Publication, a), |k, a| publish_from_script(k, Publication, a))),
    ("spublish", 3, NoKey, Keyless(|s, a| publish(&mut s.plan, ShardPublication, a), |k, a| publish_from_script(k, ShardPublication, a))),
    ("subscribe", -2, NoKey, Listening(|s, a| subscribe(s, "subscribe", Channel, a))),
    ("psubscribe", -2, NoKey, Listening(|s, a| subscribe(s, "psubscribe", Pattern, a))),
    ("unsubscribe", -1, NoKey, Listening(|s, a| unsubscribe(s, "unsubscribe", Channel, a))),
    ("punsubscribe", -1, NoKey, Listening(|s, a| unsubscribe(s, "punsubscribe", Pattern, a))),
    ("ssubscribe", -2, NoKey, Listening(|s, a| subscribe(s, "ssubscribe", ShardChannel, a))),
    ("sunsubscribe", -1, NoKey, Listening(|s, a| unsubscribe(s, "sunsubscribe", ShardChannel, a))),
    ("pubsub", -2, NoKey, Queued(|s, a| subscriptions::inspect(&mut s.plan, a))),

    ("scan", -2, NoKey, Database(|s, a| scan::scan(&mut s.plan, &a[0], &a[1..]))),
    ("keys", 2, NoKey, Database(|s, a| scan::list_all(&mut s.plan, &a[0]))),
    ("dbsize", 1, NoKey, Database(|s, _| scan::count_keys(&mut s.plan))),
    ("flushdb", -1, NoKey, Database(|s, a| scan::flush(s, false, a))),
    ("flushall", -1, NoKey, Database(|s, a| scan::flush(s, true, a))),

    ("ping", -1, NoKey, Keyless(RespSession::ping, |_, a| ping_from_script(a))),
    ("echo", 2, NoKey, Keyless(|s, a| s.plan.reply(&echo(a)), |_, a| Ok(echo(a)))),
    ("hello", -1, NoKey, Connection(RespSession::hello)),
    ("auth", -2, NoKey, Connection(RespSession::auth)),
    ("select", 2, NoKey, Connection(|s, a| s.select(&a[0]))),
    ("client", -2, NoKey, Connection(clients::manage)),
    ("info", -1, NoKey, Queued(|s, a| info::describe_server(&mut s.plan, a))),
    ("time", 1, NoKey, Keyless(|s, _| info::tell_time(&mut s.plan), |k, _| Ok(info::format_time(k.source.read_time_us())))),
    ("role", 1, NoKey, Queued(|s, _| info::tell_role(&mut s.plan))),
    ("wait", 3, NoKey, Queued(|s, a| info::count_copies(&mut s.plan, a))),
    ("config", -2, NoKey, Queued(|s, a| info::configure(&mut s.plan, a))),
    ("command", -1, NoKey, Queued(|s, a| describe_commands(&mut s.plan, a))),
    ("slowlog", -2, NoKey, Queued(diagnosis::answer_slowlog)),
    ("memory", -2, Second, Read(diagnosis::measure_key)),
    ("reset", 1, NoKey, Transaction(|s, _| s.reset())),
    ("quit", -1, NoKey, Transaction(|s, _| s.quit())),
];

const _: () = assert!(COMMANDS.len() <= 256, "a `FullCommandId` has one byte for the command");

/// Each command that has subcommands, with those that are offered.
const SUBCOMMANDS: [(&str, &[&str]); 7] = [
    (
        "client",
        &["id", "info", "list", "kill", "getname", "setname", "setinfo", "no-evict", "no-touch"],
    ),
    ("command", &["count", "docs", "info", "list"]),
    ("config", &["get", "set"]),
    ("memory", &["usage"]),
    ("pubsub", &["channels", "numpat", "numsub", "shardchannels", "shardnumsub"]),
    ("script", &["exists", "flush", "load"]),
    ("slowlog", &["get", "len", "reset"]),
];

/// True if the Redis port has a command. `name` is as in `INFO commandstats`, such as `config|get`.
#[must_use]
pub fn offers_command(name: &str) -> bool {
    let Some((command, subcommand)) = name.split_once('|') else {
        return find(name.as_bytes()).is_some();
    };
    list_subcommands(command).contains(&subcommand)
}

fn list_subcommands(command: &str) -> &'static [&'static str] {
    SUBCOMMANDS.iter().find(|(name, _)| *name == command).map_or(&[], |(_, offered)| offered)
}

pub(crate) fn name_of(id: CommandId) -> &'static str {
    COMMANDS[id].0
}

/// True if a transaction has a command on a whole database, and a second command on data.
fn would_divide_transaction(ids: &[CommandId]) -> bool {
    let uses_database = |id: &CommandId| matches!(COMMANDS[*id], (.., Database(_)));
    let uses_data = |id: &&CommandId| {
        matches!(COMMANDS[**id], (.., Read(_) | Write(_) | Database(_)) | ("eval" | "evalsha", ..))
    };
    ids.iter().any(uses_database) && ids.iter().filter(uses_data).count() > 1
}

fn find_full_id(id: CommandId, words: &[Bytes]) -> FullCommandId {
    let subcommand = match (&COMMANDS[id], words) {
        ((name, _, NoKey | Second, _), [_, word, ..]) => {
            list_subcommands(name).iter().position(|it| word.eq_ignore_ascii_case(it.as_bytes()))
        }
        _ => None,
    };
    [id as u8, subcommand.map_or(0, |index| index as u8 + 1)]
}

/// Such as `get` or `client|list`.
fn name_in_full([id, subcommand]: FullCommandId) -> String {
    let name = name_of(id.into());
    match usize::from(subcommand).checked_sub(1) {
        Some(index) => format!("{name}|{}", list_subcommands(name)[index]),
        None => name.to_owned(),
    }
}

/// Which words of a command are keys.
#[derive(Default)]
pub(crate) struct KeyPositions {
    range: Range<usize>,
    /// True if each key is followed by its value.
    has_pairs: bool,
}

impl KeyPositions {
    pub(crate) fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    pub(crate) fn contains(&self, position: usize) -> bool {
        self.range.contains(&position) && (!self.has_pairs || position % 2 == 1)
    }
}

/// An unknown command has no keys, and neither has one with a wrong number of words.
pub(crate) fn locate_keys(words: &[Bytes]) -> KeyPositions {
    let command = words.first().and_then(|name| find(name));
    let Some(&(name, _, keys, _)) = command.filter(|it| has_right_count(it, words)) else {
        return KeyPositions::default();
    };
    let range = match keys {
        NoKey if matches!(name, "eval" | "evalsha") => {
            let count = parse_number(&words[2]).ok().and_then(|it| usize::try_from(it).ok());
            3..3 + count.filter(|count| *count <= words.len() - 3).unwrap_or(0)
        }
        NoKey | Second => 0..0,
        First => 1..2,
        Two | All | Listed | Joint | Pairs | JointPairs => 1..words.len(),
    };
    KeyPositions { range, has_pairs: keys.words_per_key() == 2 }
}

pub(crate) fn list_names() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|(name, ..)| *name)
}

pub(crate) fn find_id(name: &[u8]) -> Option<CommandId> {
    static BY_INITIAL: LazyLock<[Vec<CommandId>; 128]> = LazyLock::new(|| {
        let mut lists = [const { Vec::new() }; 128];
        for (id, name) in list_names().enumerate() {
            lists[usize::from(name.as_bytes()[0])].push(id);
        }
        lists
    });
    let candidates = BY_INITIAL.get(usize::from(name.first()?.to_ascii_lowercase()))?;
    candidates.iter().copied().find(|id| name.eq_ignore_ascii_case(COMMANDS[*id].0.as_bytes()))
}

fn find(name: &[u8]) -> Option<&'static RespCommand> {
    find_id(name).map(|id| &COMMANDS[id])
}

fn has_right_count((_, arity, ..): &RespCommand, words: &[Bytes]) -> bool {
    if *arity > 0 { words.len() as i64 == *arity } else { words.len() as i64 >= -arity }
}

fn echo(arguments: &[Bytes]) -> RespReply {
    RespReply::text(arguments[0].clone())
}

fn ping_from_script(arguments: &[Bytes]) -> RespResult {
    match arguments {
        [] => Ok(RespReply::status("PONG")),
        [_] => Ok(echo(arguments)),
        _ => Err(RespError::argument_count("ping")),
    }
}

fn to_action(&(name, _, keys, handler): &RespCommand) -> CommandAction {
    match handler {
        Read(handler) => CommandAction::Data(DataCommand { name, keys, may_write: false, handler }),
        Write(handler) => CommandAction::Data(DataCommand { name, keys, may_write: true, handler }),
        Keyless(handler, _)
        | Database(handler)
        | Queued(handler)
        | Connection(handler)
        | Listening(handler)
        | Transaction(handler) => CommandAction::Session(handler),
    }
}

/// For `redis.call`, and for the steps of other nodes.
fn find_data_command(words: &[Bytes]) -> RespResult<DataCommand> {
    let name = words.first().map_or(&[][..], |name| name);
    let command = find(name).ok_or_else(|| {
        RespError::new(format!("ERR Unknown Redis command called from script: '{}'", quote(name)))
    })?;
    if !has_right_count(command, words) {
        return Err(RespError::new("ERR Wrong number of args calling Redis command from script"));
    }
    let &(name, _, keys, kind) = command;
    let handler: DataHandler = match kind {
        Read(handler) | Write(handler) | Keyless(_, handler) => handler,
        Database(_) => |keyspace, _| Err(keyspace.refuse_step(WHOLE_DATABASE)),
        _ => return Err(RespError::new("ERR This Redis command is not allowed from script")),
    };
    Ok(DataCommand { name, keys, may_write: matches!(kind, Write(_)), handler })
}

/// Lets the node run the steps of other nodes' Redis clients, whether or not it has a Redis port.
pub fn enable_executors(store: &StoreNode) {
    store.values.set_step_decoder(|bytes, placement| {
        let steps = decode_steps(bytes, find_data_command)?;
        Some(Arc::new(RespBatch::new(steps, placement, ReplyRoom::unlimited(), 0)))
    });
}

/// Adds the work for a command to the session's plan. A command that was too large has no words.
pub(crate) fn plan(session: &mut RespSession, words: &mut [Bytes]) {
    let bytes_max = session.server().command_bytes_max();
    let checked = match words {
        [_, ..] => check(session, words),
        _ => Err(RespError::new(format!(
            "ERR the command is too large: the limits are {VALUE_BYTES_MAX} bytes for a value, \
             {bytes_max} bytes in all, and {RESP_ARGUMENTS_MAX} arguments"
        ))),
    };
    let planned = match (checked, &mut session.transaction) {
        (Ok(id), Some(queued)) if !matches!(COMMANDS[id], (.., Transaction(_))) => {
            queued.push(id, to_action(&COMMANDS[id]), &words[1..], bytes_max)
        }
        (Ok(id), _) => return to_action(&COMMANDS[id]).plan(session, &mut words[1..]),
        (Err(error), _) => Err(error),
    };
    let confirmation = PlannedWork::Reply(Bytes::from_static(b"+QUEUED\r\n"));
    if let Err(error) = planned.and_then(|()| session.plan.push(confirmation)) {
        session.transaction.iter_mut().for_each(|queued| queued.has_error = true);
        session.plan.origin.is_rejected = true;
        session.refuse(error);
    }
}

/// Also counts the call.
fn check(session: &mut RespSession, words: &[Bytes]) -> RespResult<CommandId> {
    let Some(id) = find_id(&words[0]) else { return Err(refuse_unknown(session, &words[0])) };
    session.plan.origin.command = Some(id);
    let command @ &(name, _, _, handler) = &COMMANDS[id];
    if !has_right_count(command, words) {
        if name == "exec" && session.transaction.take().is_some() {
            session.watched = None;
            return Err(RespError::fixed(
                "EXECABORT Transaction discarded: EXEC takes no arguments",
            ));
        }
        return Err(RespError::argument_count(name));
    }
    if !session.is_logged_in() && !matches!(name, "auth" | "hello" | "quit" | "reset") {
        return Err(RespSession::no_login());
    }
    let is_refused = match handler {
        Listening(_) => session.transaction.is_some(),
        Connection(_) => session.transaction.is_some() && session.watched.is_some(),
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
    session.server().stats.count_call(id);
    session.client.activity.note_command(find_full_id(id, words));
    Ok(id)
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
        ("count", []) => plan.reply(&RespReply::Integer(COMMANDS.len() as i64)),
        ("list", []) => plan.reply_later(|| {
            RespReply::Array(COMMANDS.iter().map(|(name, ..)| RespReply::text(*name)).collect())
        }),
        ("docs", names) if names.len() <= ITEMS_PER_BATCH_MAX => {
            let names = names.to_vec();
            plan.reply_later(move || docs::describe(&names))
        }
        ("docs", _) => Err(RespError::argument_count("command|docs")),
        (name, _) => Err(unknown_subcommand(name, "COUNT, DOCS, INFO or LIST")),
    }
}

/// Name, arity, flags, first key, last key, step between keys, and four lists that are empty here.
fn describe((name, arity, keys, _): &RespCommand) -> RespReply {
    let places = match keys {
        NoKey | Second => [0, 0, 0],
        First => [1, 1, 1],
        Two => [1, 2, 1],
        All | Listed | Joint => [1, -1, 1],
        Pairs | JointPairs => [1, -1, 2],
    };
    let empty = || RespReply::Array(Vec::new());
    let mut fields = vec![RespReply::text(*name), RespReply::Integer(*arity), empty()];
    fields.extend(places.map(RespReply::Integer));
    fields.resize_with(10, empty);
    RespReply::Array(fields)
}
