//! The state of one client, and the commands that change it.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::{v1::ValueRef, validate};

use super::{
    pipeline::RespPipeline,
    replies::{RespError, RespReply, parse_number, quote},
    step::{RespResult, RespStep},
};
use crate::{
    api::api_keys::{Scope, ValidApiKey, check_api_key, has_api_key},
    limits::RESP_DATABASES,
    store_node::StoreNode,
};

/// Clients choose their commands by this version. It is the first with `CLIENT SETINFO`.
pub(super) const REDIS_VERSION: &str = "7.2.0";

pub(super) struct RespSession {
    pub(super) store: Arc<StoreNode>,
    pub(super) pipeline: RespPipeline,
    /// No further command is read.
    pub(super) is_closing: bool,
    pub(super) is_in_transaction: bool,
    id: i64,
    needs_key: bool,
    api_key: Option<ValidApiKey>,
    name: Option<Bytes>,
    namespace: Bytes,
    protocol: i64,
}

impl RespSession {
    pub(super) fn new(store: Arc<StoreNode>, id: i64, needs_key: bool) -> Self {
        Self {
            store,
            pipeline: RespPipeline::default(),
            is_closing: false,
            is_in_transaction: false,
            id,
            needs_key,
            api_key: None,
            name: None,
            namespace: Bytes::new(),
            protocol: 2,
        }
    }

    pub(super) fn push(&mut self, step: RespStep) -> RespResult<()> {
        self.pipeline.steps.push_back(step);
        Ok(())
    }

    pub(super) fn reply(&mut self, reply: RespReply) -> RespResult<()> {
        self.push(RespStep::Reply(reply))
    }

    pub(super) fn refuse(&mut self, error: RespError) {
        self.pipeline.steps.push_back(RespStep::Reply(RespReply::Error(error)));
    }

    pub(super) fn close_with(&mut self, error: RespError) {
        self.refuse(error);
        self.is_closing = true;
    }

    /// Names a key in the selected database.
    pub(super) fn key(&self, key: &Bytes) -> RespResult<ValueRef> {
        let name = ValueRef { namespace: self.namespace.clone(), ..ValueRef::new(key.clone()) };
        validate::value_ref(&name).map_err(|fault| RespError::new(format!("ERR {fault}")))?;
        Ok(name)
    }

    pub(super) fn is_logged_in(&self) -> bool {
        !self.needs_key || self.api_key.is_some()
    }

    pub(super) fn no_login() -> RespError {
        RespError::new("NOAUTH Authentication required.")
    }

    pub(super) fn forget_revoked_key(&mut self) {
        self.api_key.take_if(|key| !has_api_key(&self.store.replicas, key));
    }

    /// Any user name is accepted, because the key alone says who calls.
    pub(super) fn auth(&mut self, arguments: &[Bytes]) -> RespResult<()> {
        let ([key] | [_, key]) = arguments else { return Err(RespError::SYNTAX) };
        self.log_in(key)?;
        self.reply(RespReply::OK)
    }

    fn log_in(&mut self, key: &[u8]) -> RespResult<()> {
        let key = check_api_key(&self.store.replicas, &String::from_utf8_lossy(key.trim_ascii()));
        let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
        let key = key.ok_or(RespError::new(wrong))?;
        if !key.allows(Scope::Values) {
            return Err(RespError::new("NOPERM the API key lacks the scope `values`"));
        }
        self.api_key = Some(key);
        Ok(())
    }

    pub(super) fn hello(&mut self, mut arguments: &[Bytes]) -> RespResult<()> {
        let protocol = match arguments.split_off_first().map(|it| parse_number(it)) {
            None => self.protocol,
            Some(Ok(protocol @ (2 | 3))) => protocol,
            Some(Ok(_)) => return Err(RespError::new("NOPROTO unsupported protocol version")),
            Some(Err(_)) => {
                return Err(RespError::new(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
        while let Some(option) = arguments.split_off_first() {
            arguments = match (&option.to_ascii_lowercase()[..], arguments) {
                (b"auth", [_, key, rest @ ..]) => self.log_in(key).map(|()| rest)?,
                (b"setname", [name, rest @ ..]) => self.set_name(name).map(|()| rest)?,
                _ => {
                    let option = quote(option);
                    return Err(RespError::new(format!(
                        "ERR Syntax error in HELLO option '{option}'"
                    )));
                }
            };
        }
        if !self.is_logged_in() {
            return Err(Self::no_login());
        }
        self.protocol = protocol;
        self.push(RespStep::Protocol(protocol == 3))?;
        self.reply(RespReply::Map(vec![
            ("server", RespReply::text("redis")),
            ("version", RespReply::text(REDIS_VERSION)),
            ("proto", RespReply::Integer(protocol)),
            ("id", RespReply::Integer(self.id)),
            ("mode", RespReply::text("standalone")),
            ("role", RespReply::text("master")),
            ("modules", RespReply::Array(Vec::new())),
        ]))
    }

    /// Database 0 is the default namespace. Each other is the namespace with its number as the
    /// name.
    pub(super) fn select(&mut self, number: &[u8]) -> RespResult<()> {
        self.namespace = match parse_number(number)? {
            0 => Bytes::new(),
            1..RESP_DATABASES => Bytes::copy_from_slice(number),
            _ => return Err(RespError::new("ERR DB index is out of range")),
        };
        self.reply(RespReply::OK)
    }

    pub(super) fn client(&mut self, subcommand: &[u8], arguments: &[Bytes]) -> RespResult<()> {
        let reply = match (&quote(subcommand).to_ascii_lowercase()[..], arguments) {
            ("id", []) => RespReply::Integer(self.id),
            ("getname", []) => RespReply::Bulk(self.name.clone()),
            ("setname", [name]) => self.set_name(name).map(|()| RespReply::OK)?,
            // Only commands that this server lacks would show the name of a client's library.
            ("setinfo", [_, _]) => RespReply::OK,
            (name @ ("id" | "getname" | "setname" | "setinfo"), _) => {
                return Err(RespError::argument_count(&format!("client|{name}")));
            }
            (name, _) => {
                let known = "Try ID, GETNAME, SETNAME or SETINFO.";
                return Err(RespError::new(format!("ERR unknown subcommand '{name}'. {known}")));
            }
        };
        self.reply(reply)
    }

    fn set_name(&mut self, name: &[u8]) -> RespResult<()> {
        if !name.iter().all(u8::is_ascii_graphic) {
            let error = "ERR Client names cannot contain spaces, newlines or special characters.";
            return Err(RespError::new(error));
        }
        self.name = (!name.is_empty()).then(|| Bytes::copy_from_slice(name));
        Ok(())
    }
}

/// `INFO`: the fields that clients read when they connect, and the memory of this node's values.
pub(super) fn describe_server(session: &mut RespSession, wanted: &[Bytes]) -> RespResult<()> {
    let store = &session.store;
    let (version, uptime) = (env!("CARGO_PKG_VERSION"), store.started_at.elapsed().as_secs());
    let server = format!(
        "redis_version:{REDIS_VERSION} switchboard_version:{version} redis_mode:standalone \
         uptime_in_seconds:{uptime}"
    );
    let (replicas, max) = (store.replicas.shard_replicas(), store.values.memory_bytes_max());
    let used: u64 = replicas.iter().map(|it| it.shard().value_stats().memory_bytes).sum();
    let memory = format!("used_memory:{used} maxmemory:{max} maxmemory_policy:noeviction");
    let sections = [
        ("Server", &*server),
        ("Memory", &*memory),
        ("Persistence", "loading:0"),
        ("Replication", "role:master connected_slaves:0"),
        ("Cluster", "cluster_enabled:0"),
    ];
    let is_named = |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let shown = sections.into_iter().filter(|(name, _)| wants_all || is_named(name));
    let texts =
        shown.map(|(name, fields)| format!("# {name}\r\n{}\r\n", fields.replace(' ', "\r\n")));
    session.reply(RespReply::Verbatim(texts.collect::<Vec<_>>().join("\r\n")))
}
