//! `CLIENT`. It knows only the connections of this node.

use std::{net::SocketAddr, ops::RangeInclusive};

use bytes::Bytes;

use super::name_in_full;
use crate::{
    RespError, RespReply,
    replies::{parse_number, quote, unknown_subcommand},
    results::RespResult,
    server::clients::{ClientDetails, ClientTable},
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
        ("info", _, []) => list(table, client.id..=client.id),
        ("list", _, []) => {
            let table = table.clone();
            return session.plan.reply_later(move || list(&table, 0..=i64::MAX));
        }
        ("kill", _, [address]) => {
            if kill(session, &[KillFilter::Address(parse_address(address))]) == 0 {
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
        ("list" | "no-evict" | "no-touch", ..) => return Err(RespError::SYNTAX),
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

fn list(table: &ClientTable, ids: RangeInclusive<i64>) -> RespReply {
    RespReply::Verbatim(table.describe(ids, describe))
}

fn describe(id: i64, client: &ClientDetails) -> String {
    let ClientDetails { address, database, name, library, library_version, activity, .. } = client;
    let age = client.connected_at.elapsed().as_secs();
    let command = activity.last_command().map_or_else(|| "NULL".to_owned(), name_in_full);
    let commands = activity.commands();
    format!(
        "id={id} addr={address} name={name} age={age} db={database} cmd={command} \
         lib-name={library} lib-ver={library_version} tot-cmds={commands}\n"
    )
}

/// A client is killed if it matches all filters. `None` stands for an address that is not valid.
enum KillFilter {
    Id(i64),
    OtherId(i64),
    Address(Option<SocketAddr>),
    LocalAddress(Option<SocketAddr>),
    IsSubscriber(bool),
    /// No master or replica connects to this port.
    IsReplication,
    AgeSecondsMin(u64),
}

impl KillFilter {
    fn matches(&self, id: i64, client: &ClientDetails) -> bool {
        match *self {
            Self::Id(wanted) => id == wanted,
            Self::OtherId(spared) => id != spared,
            Self::Address(address) => address == Some(client.address),
            Self::LocalAddress(address) => address.is_some() && address == client.local_address(),
            Self::IsSubscriber(wanted) => client.activity.is_subscriber() == wanted,
            Self::IsReplication => false,
            Self::AgeSecondsMin(seconds) => client.connected_at.elapsed().as_secs() >= seconds,
        }
    }
}

fn parse_filters(arguments: &[Bytes], own_id: i64) -> RespResult<Vec<KillFilter>> {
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
                Ok(id @ 1..) => filters.push(KillFilter::Id(id)),
                _ => return Err(RespError::fixed("ERR client-id should be greater than 0")),
            },
            ("addr", _) => filters.push(KillFilter::Address(parse_address(value))),
            ("laddr", _) => filters.push(KillFilter::LocalAddress(parse_address(value))),
            ("type", "normal") => filters.push(KillFilter::IsSubscriber(false)),
            ("type", "pubsub") => filters.push(KillFilter::IsSubscriber(true)),
            ("type", "master" | "replica" | "slave") => filters.push(KillFilter::IsReplication),
            ("type", _) => return Err(RespError::new(format!("ERR Unknown client type '{word}'"))),
            // The port has no users of its own, so all clients are this one.
            ("user", _) if word == "default" => {}
            ("user", _) => return Err(RespError::new(format!("ERR No such user '{word}'"))),
            ("maxage", _) => filters.push(KillFilter::AgeSecondsMin(parse_age(value)?)),
            ("skipme", "yes") => spares_caller = true,
            ("skipme", "no") => spares_caller = false,
            _ => return Err(RespError::SYNTAX),
        }
    }
    filters.extend(spares_caller.then_some(KillFilter::OtherId(own_id)));
    Ok(filters)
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
fn kill(session: &mut RespSession, filters: &[KillFilter]) -> usize {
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
