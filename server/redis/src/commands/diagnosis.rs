//! `SLOWLOG` and `MEMORY USAGE`.

use bytes::Bytes;
use switchboard_api::v1;
use switchboard_engine::{
    ValueKind,
    internal::{ValueKey, limits::SMALL_VALUE_BYTES_MAX},
};
use switchboard_node::ValueView;

use crate::{
    RespError, RespReply,
    keyspace::{Keyspace, NAMESPACES, measure_value, name_key},
    replies::{parse_number, quote, unknown_subcommand},
    results::RespResult,
    session::{ReadRights, RespSession},
};

/// `SLOWLOG GET` returns this many calls, unless the client names a number.
const SLOWLOG_PAGE_DEFAULT: usize = 10;
/// Stands for a caller in the node's own process, because some libraries parse the address.
const NO_ADDRESS: &str = "0.0.0.0:0";

/// The log has the slow calls of this node's clients, also of those that use gRPC or HTTP.
pub(super) fn answer_slowlog(session: &mut RespSession, arguments: &[Bytes]) -> RespResult<()> {
    let load = session.server().store.load.clone();
    let rights = session.read_rights();
    let plan = &mut session.plan;
    match (&quote(&arguments[0]).to_ascii_lowercase()[..], &arguments[1..]) {
        ("get", count @ ([] | [_])) => {
            let count = count.first().map_or(Ok(SLOWLOG_PAGE_DEFAULT), |it| parse_count(it))?;
            plan.reply_later(move || {
                let calls = load.list_slow_calls().into_iter().take(count);
                RespReply::Array(calls.map(|call| describe_call(call, rights)).collect())
            })
        }
        ("len", []) => {
            plan.reply_later(move || RespReply::Integer(load.list_slow_calls().len() as i64))
        }
        ("reset", []) => plan.reply_later(move || {
            load.forget_slow_calls();
            RespReply::OK
        }),
        (name @ ("get" | "len" | "reset"), _) => {
            Err(RespError::argument_count(&format!("slowlog|{name}")))
        }
        (name, _) => Err(unknown_subcommand(name, "GET, LEN or RESET")),
    }
}

fn parse_count(word: &[u8]) -> RespResult<usize> {
    match parse_number(word) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count @ 0..) => Ok(count as usize),
        _ => Err(RespError::fixed("ERR count should be greater than or equal to -1")),
    }
}

fn describe_call(call: v1::SlowCall, rights: ReadRights) -> RespReply {
    let target = call.target.and_then(|target| show_target(target, rights));
    let words = [Bytes::from(call.command)].into_iter().chain(target);
    let address = if call.address.is_empty() { NO_ADDRESS.to_owned() } else { call.address };
    RespReply::Array(vec![
        RespReply::Integer(call.id.cast_signed()),
        RespReply::Integer((call.at_ms / 1_000).cast_signed()),
        RespReply::Integer(call.duration_us.cast_signed()),
        RespReply::Array(words.map(RespReply::text).collect()),
        RespReply::text(address),
        RespReply::text(call.client.unwrap_or_default().name),
    ])
}

/// The key of a call, or its user if it has no key. `None` if the client may not read it.
fn show_target(target: v1::LoadTarget, rights: ReadRights) -> Option<Bytes> {
    let Some(key) = target.key else {
        return (rights.has_users && !target.user.is_empty()).then_some(target.user);
    };
    let is_in_database =
        target.user.is_empty() && NAMESPACES.iter().any(|it| it.as_bytes() == target.namespace);
    if !is_in_database && !rights.has_all_values {
        return None;
    }
    Some(match target.key_bytes as usize - key.len() {
        0 => key,
        more => [&key[..], format!("... ({more} more bytes)").as_bytes()].concat().into(),
    })
}

pub(super) fn measure_key(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let key = parse_usage(arguments)?;
    Ok(describe_usage(&name_key(keyspace.database, key)?, keyspace.inspect(key)?))
}

/// Returns the key. `SAMPLES` has no effect, because the size of every value is known.
fn parse_usage(arguments: &[Bytes]) -> RespResult<&[u8]> {
    let (key, options) = match (&quote(&arguments[0]).to_ascii_lowercase()[..], &arguments[1..]) {
        ("usage", [key, options @ ..]) => (key, options),
        ("usage", []) => return Err(RespError::argument_count("memory|usage")),
        (name, _) => return Err(unknown_subcommand(name, "USAGE")),
    };
    for option in options.chunks(2) {
        let [name, count] = option else { return Err(RespError::SYNTAX) };
        if !name.eq_ignore_ascii_case(b"samples") || parse_number(count)? < 0 {
            return Err(RespError::SYNTAX);
        }
    }
    Ok(key)
}

fn describe_usage(key: &ValueKey, value: Option<ValueView>) -> RespReply {
    let Some(value) = value else { return RespReply::NULL };
    let size = value.size as usize;
    // A large string is on the disk, but tools look for large keys with this command.
    let is_on_disk = value.kind == ValueKind::String && size > SMALL_VALUE_BYTES_MAX;
    let disk_bytes = if is_on_disk { size as i64 } else { 0 };
    RespReply::Integer(measure_value(key, value.kind, size) + disk_bytes)
}
