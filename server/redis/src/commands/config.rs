//! `CONFIG`: the settings of Redis that clients and monitors ask for, with what holds here.

use bytes::Bytes;
use switchboard_api::limits::VALUE_BYTES_MAX;

use crate::{
    RespError, RespReply, glob, key_events,
    limits::{RESP_DATABASES, RESP_NAME_BYTES_MAX},
    plan::CommandPlan,
    replies::{name_fields, quote, unknown_subcommand},
    results::{RespResult, check_write},
};

pub(super) fn configure(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    match (&quote(&arguments[0]).to_ascii_lowercase()[..], &arguments[1..]) {
        ("get", patterns @ [_, ..]) => get(plan, patterns),
        ("set", [name, letters]) if name.eq_ignore_ascii_case(key_events::SETTING.as_bytes()) => {
            let store = plan.server.store.clone();
            let write = key_events::write_setting(letters)?;
            plan.run(Box::pin(async move {
                check_write(store.values.write_value(write).await)?;
                Ok(RespReply::OK)
            }))
        }
        ("set", [name, _, ..]) => Err(RespError::new(format!(
            "ERR Unknown option or number of arguments for CONFIG SET - '{}'. Only {} can be set",
            quote(name),
            key_events::SETTING
        ))),
        (name @ ("get" | "set"), _) => Err(RespError::argument_count(&format!("config|{name}"))),
        (name, _) => Err(unknown_subcommand(name, "GET or SET")),
    }
}

fn get(plan: &mut CommandPlan, patterns: &[Bytes]) -> RespResult<()> {
    let patterns = patterns.iter().filter(|it| it.len() <= RESP_NAME_BYTES_MAX);
    let patterns = Vec::from_iter(patterns.map(|it| it.to_ascii_lowercase()));
    let is_wanted = |name: &str| patterns.iter().any(|it| glob::matches(it, name.as_bytes()));
    let store = plan.server.store.clone();
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("cluster-enabled", "no".to_owned()),
        ("databases", RESP_DATABASES.to_string()),
        ("maxclients", plan.server.port_limit.connections_max().to_string()),
        ("maxmemory", store.values.memory_bytes_max().to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("port", plan.server.port.to_string()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    let wanted = settings.into_iter().filter(|(name, _)| is_wanted(name));
    let mut found = Vec::from_iter(wanted.map(|(name, value)| (name, RespReply::text(value))));
    let wants_events = is_wanted(key_events::SETTING);
    plan.run(Box::pin(async move {
        if wants_events {
            let letters = key_events::read_setting(&store).await?;
            found.push((key_events::SETTING, RespReply::text(letters)));
        }
        Ok(name_fields(found))
    }))
}
