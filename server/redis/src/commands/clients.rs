//! `CLIENT`. It knows only the connections of this node.

use std::{collections::BTreeSet, net::SocketAddr, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;

use super::name_in_full;
use crate::{
    RespError, RespReply,
    replies::{parse_number, quote, unknown_subcommand},
    results::RespResult,
    server::clients::{ClientDetails, ClientStatus, ClientTable},
    session::RespSession,
};

pub(super) fn manage(session: &mut RespSession, words: &[Bytes]) -> RespResult<()> {
    let arguments = &words[1..];
    let client = &session.client;
    let table = &session.plan.server.clients;
    let first = arguments.first().map(|it| quote(it).to_ascii_lowercase()).unwrap_or_default();
    let reply = match (&quote(&words[0]).to_ascii_lowercase()[..], &first[..], arguments) {
        ("id", _, []) => RespReply::Integer(client.id),
        ("getname", _, []) => RespReply::Bulk(client.name().map(Bytes::from)),
        ("info", _, []) => {
            drop(session.report_status());
            RespReply::Verbatim(table.describe(client.id, describe).unwrap_or_default())
        }
        ("list", ..) => {
            let filter = parse_list(arguments)?;
            drop(session.report_status());
            let table = table.clone();
            return session.plan.reply_later(move || list(&table, filter.as_ref()));
        }
        ("kill", _, [address]) => {
            if kill(session, &[ClientFilter::Address(parse_address(address))]) == 0 {
                return Err(RespError::fixed("ERR No such client"));
            }
            RespReply::OK
        }
        ("kill", _, [_, _, ..]) => {
            let filters = parse_filters(arguments, client.id)?;
            RespReply::Integer(kill(session, &filters) as i64)
        }
        ("setname", _, [name]) => client.set_name(name).map(|()| RespReply::OK)?,
        ("setinfo", "lib-name", [_, name]) => client.set_library(name).map(|()| RespReply::OK)?,
        ("setinfo", "lib-ver", [_, text]) => {
            client.set_library_version(text).map(|()| RespReply::OK)?
        }
        // Nothing is evicted, so nothing has to be spared.
        ("no-evict" | "no-touch", "on" | "off", [_]) | ("setinfo", _, [_, _]) => RespReply::OK,
        ("no-evict" | "no-touch", ..) => return Err(RespError::SYNTAX),
        (name @ ("id" | "getname" | "info" | "kill" | "setname" | "setinfo"), ..) => {
            return Err(RespError::argument_count(&format!("client|{name}")));
        }
        (name, ..) => {
            let known = "ID, INFO, LIST, KILL, GETNAME, SETNAME or SETINFO";
            return Err(unknown_subcommand(name, known));
        }
    };
    session.plan.reply(&reply)
}

/// Returns `None` for all clients.
fn parse_list(arguments: &[Bytes]) -> RespResult<Option<ClientFilter>> {
    let option = arguments.first().map(|it| quote(it).to_ascii_lowercase());
    let filter = match (option.as_deref(), arguments) {
        (None, _) => None,
        (Some("type"), [_, name]) => Some(parse_type(name)?),
        (Some("id"), [_, ids @ ..]) if !ids.is_empty() => {
            let ids: Result<BTreeSet<_>, _> = ids.iter().map(|id| parse_number(id)).collect();
            let ids = ids.map_err(|_| RespError::fixed("ERR Invalid client ID"))?;
            Some(ClientFilter::Ids(ids))
        }
        _ => return Err(RespError::SYNTAX),
    };
    Ok(filter)
}

fn list(table: &ClientTable, filter: Option<&ClientFilter>) -> RespReply {
    RespReply::Verbatim(table.describe_all(|id, client| {
        filter.is_none_or(|it| it.matches(id, client)).then(|| describe(id, client))
    }))
}

/// Older releases of redis-py fail if one of the numbers is missing.
fn describe(id: i64, client: &ClientDetails) -> String {
    let ClientDetails { address, database, name, library, library_version, activity, .. } = client;
    let status = *activity.status();
    let ClientStatus { input_bytes, free_input_bytes, argument_bytes, .. } = status;
    let age = client.connected_at.elapsed().as_secs();
    let idle = status.read_at.unwrap_or(client.connected_at).elapsed().as_secs();
    let flags = match (status.is_subscriber(), status.queued_commands.is_some()) {
        (false, false) => "N",
        (false, true) => "x",
        (true, false) => "P",
        (true, true) => "Px",
    };
    let [channels, patterns, shard_channels] = status.subscriptions;
    let queued = status.queued_commands.map_or(-1, |count| count as i64);
    let output_bytes = activity.output_bytes();
    let all_output_bytes = output_bytes + client.account.inbox_bytes.load(Relaxed);
    // The account leaves small buffers out.
    let memory_bytes =
        client.account.held_bytes().max(input_bytes + argument_bytes + all_output_bytes);
    let command = activity.last_command().map_or_else(|| "NULL".to_owned(), name_in_full);
    let commands = activity.commands();
    format!(
        "id={id} addr={address} name={name} age={age} idle={idle} flags={flags} db={database} \
         sub={channels} psub={patterns} ssub={shard_channels} multi={queued} qbuf={input_bytes} \
         qbuf-free={free_input_bytes} argv-mem={argument_bytes} obl={output_bytes} oll=0 \
         omem={all_output_bytes} tot-mem={memory_bytes} cmd={command} lib-name={library} \
         lib-ver={library_version} tot-cmds={commands}\n"
    )
}

/// Chooses the clients to list or to kill. `None` stands for an address that is not valid.
enum ClientFilter {
    Ids(BTreeSet<i64>),
    OtherId(i64),
    Address(Option<SocketAddr>),
    LocalAddress(Option<SocketAddr>),
    IsSubscriber(bool),
    /// No master or replica connects to this port.
    IsReplication,
    AgeSecondsMin(u64),
}

impl ClientFilter {
    fn matches(&self, id: i64, client: &ClientDetails) -> bool {
        match *self {
            Self::Ids(ref wanted) => wanted.contains(&id),
            Self::OtherId(spared) => id != spared,
            Self::Address(address) => address == Some(client.address),
            Self::LocalAddress(address) => address.is_some() && address == client.local_address(),
            Self::IsSubscriber(wanted) => client.activity.status().is_subscriber() == wanted,
            Self::IsReplication => false,
            Self::AgeSecondsMin(seconds) => client.connected_at.elapsed().as_secs() >= seconds,
        }
    }
}

fn parse_filters(arguments: &[Bytes], own_id: i64) -> RespResult<Vec<ClientFilter>> {
    // Each filter is tried on each client, while their table is locked.
    const FILTERS_MAX: usize = 16;
    if arguments.len() > 2 * FILTERS_MAX {
        return Err(RespError::SYNTAX);
    }
    let mut filters = Vec::new();
    let mut spares_caller = true;
    for pair in arguments.chunks(2) {
        let [name, value] = pair else { return Err(RespError::SYNTAX) };
        let word = quote(value);
        match (&quote(name).to_ascii_lowercase()[..], &word.to_ascii_lowercase()[..]) {
            ("id", _) => match parse_number(value) {
                Ok(id @ 1..) => filters.push(ClientFilter::Ids([id].into())),
                _ => return Err(RespError::fixed("ERR client-id should be greater than 0")),
            },
            ("addr", _) => filters.push(ClientFilter::Address(parse_address(value))),
            ("laddr", _) => filters.push(ClientFilter::LocalAddress(parse_address(value))),
            ("type", _) => filters.push(parse_type(value)?),
            // The port has no users of its own, so all clients are this one.
            ("user", _) if word == "default" => {}
            ("user", _) => return Err(RespError::new(format!("ERR No such user '{word}'"))),
            ("maxage", _) => filters.push(ClientFilter::AgeSecondsMin(parse_age(value)?)),
            ("skipme", "yes") => spares_caller = true,
            ("skipme", "no") => spares_caller = false,
            _ => return Err(RespError::SYNTAX),
        }
    }
    filters.extend(spares_caller.then_some(ClientFilter::OtherId(own_id)));
    Ok(filters)
}

fn parse_type(name: &[u8]) -> RespResult<ClientFilter> {
    let name = quote(name);
    match &name.to_ascii_lowercase()[..] {
        "normal" => Ok(ClientFilter::IsSubscriber(false)),
        "pubsub" => Ok(ClientFilter::IsSubscriber(true)),
        "master" | "replica" | "slave" => Ok(ClientFilter::IsReplication),
        _ => Err(RespError::new(format!("ERR Unknown client type '{name}'"))),
    }
}

fn parse_address(word: &[u8]) -> Option<SocketAddr> {
    quote(word).parse().ok()
}

fn parse_age(word: &[u8]) -> RespResult<u64> {
    match parse_number(word) {
        Ok(seconds @ 1..) => Ok(seconds.cast_unsigned()),
        Ok(_) => Err(RespError::fixed("ERR maxage should be greater than 0")),
        Err(_) => Err(RespError::fixed("ERR maxage is not an integer or out of range")),
    }
}

/// Returns the number of killed clients. The caller itself still gets its reply.
fn kill(session: &mut RespSession, filters: &[ClientFilter]) -> usize {
    let own_id = session.client.id;
    let mut kills_caller = false;
    let others = session.server().clients.kill(|id, client| {
        let is_match = filters.iter().all(|filter| filter.matches(id, client));
        kills_caller |= is_match && id == own_id;
        is_match && id != own_id
    });
    if others > 0 {
        tracing::info!(clients = others, by = session.describe_client(), "CLIENT KILL");
    }
    session.is_closing |= kills_caller;
    others + usize::from(kills_caller)
}
