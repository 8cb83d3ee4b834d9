//! The state of one client, and the commands that change it.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use switchboard_engine::internal::ValueKey;
use switchboard_node::{
    Scope, ValidApiKey, api_key_name, check_api_key, has_api_key, may_lack_api_key,
    note_refused_api_key,
};
use tokio_util::sync::CancellationToken;

use crate::{
    RespError, RespReply,
    limits::RESP_DATABASES,
    plan::CommandPlan,
    replies::{encode_error, name_fields, parse_number, quote},
    results::RespResult,
    server::{
        REDIS_VERSION, RespServer,
        channels::Subscriber,
        clients::{ClientEntry, ClientStatus},
        name_room::NameCharge,
        stats::CommandId,
    },
    step::{
        RespStep, ValueStamp,
        call::{CallTarget, DataCommand},
    },
};

pub(crate) struct RespSession {
    pub(crate) plan: CommandPlan,
    pub(crate) client: ClientEntry,
    /// No further command is read.
    pub(crate) is_closing: bool,
    /// Closes the connection: at a shutdown or an outage, or when a subscriber misses publications.
    pub(crate) stop: CancellationToken,
    pub(crate) transaction: Option<QueuedCommands>,
    pub(crate) watched: Option<WatchedKeys>,
    /// Set while the client has subscriptions.
    pub(crate) subscriber: Option<Box<Subscriber>>,
    api_key: Option<ValidApiKey>,
    /// As in Redis, the client stays logged in if its password is removed.
    has_password: bool,
}

/// What a client may read beyond the databases. A password gives neither right.
#[derive(Clone, Copy)]
pub(crate) struct ReadRights {
    /// The values of users, and those in other namespaces.
    pub(crate) has_all_values: bool,
    pub(crate) has_users: bool,
}

pub(crate) type SessionHandler = fn(&mut RespSession, &[Bytes]) -> RespResult<()>;

/// What a command does that has passed its checks.
#[derive(Clone, Copy)]
pub(crate) enum CommandAction {
    /// It runs at the leader.
    Data(DataCommand),
    /// It runs on this node.
    Session(SessionHandler),
}

impl CommandAction {
    /// May leave the arguments empty.
    pub(crate) fn plan(self, session: &mut RespSession, arguments: &mut [Bytes]) {
        let planned = match self {
            Self::Data(command) => {
                let arguments = arguments.iter_mut().map(std::mem::take).collect();
                session.plan.call(CallTarget::Command(command, arguments))
            }
            Self::Session(handler) => handler(session, arguments),
        };
        if let Err(error) = planned {
            session.refuse(error);
        }
    }
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Default)]
pub(crate) struct QueuedCommands {
    pub(crate) commands: Vec<(CommandAction, Vec<Bytes>)>,
    /// The id of each of them.
    pub(crate) ids: Vec<CommandId>,
    /// One was refused, so `EXEC` runs none.
    pub(crate) has_error: bool,
    pub(crate) bytes: usize,
}

impl QueuedCommands {
    /// A transaction that has turned out to be too large keeps no commands.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.commands.is_empty() { 0 } else { self.bytes }
    }

    pub(crate) fn push(
        &mut self,
        id: CommandId,
        action: CommandAction,
        words: &[Bytes],
        bytes_max: usize,
    ) -> RespResult<()> {
        // A short command takes more memory as a step than as words.
        self.bytes += size_of::<RespStep>() + size_of_val(words);
        self.bytes += words.iter().map(Bytes::len).sum::<usize>();
        if self.bytes > bytes_max {
            self.commands = Vec::new();
            self.ids = Vec::new();
            let limit = format!("ERR a transaction can take at most {bytes_max} bytes");
            return Err(RespError::new(limit));
        }
        self.commands.push((action, words.to_vec()));
        self.ids.push(id);
        Ok(())
    }
}

/// What `WATCH` has seen, or why it has failed. The commands of one connection take the lock in turn.
pub(crate) type WatchedKeys = Arc<Mutex<RespResult<Option<WatchedStamps>>>>;

pub(crate) struct WatchedStamps {
    pub(crate) by_key: BTreeMap<ValueKey, ValueStamp>,
    pub(crate) name_charge: NameCharge,
}

impl RespSession {
    pub(crate) fn new(
        server: Arc<RespServer>,
        client: ClientEntry,
        stop: CancellationToken,
    ) -> Self {
        Self {
            stop,
            plan: CommandPlan::new(server),
            client,
            is_closing: false,
            transaction: None,
            watched: None,
            subscriber: None,
            api_key: None,
            has_password: false,
        }
    }

    pub(crate) fn server(&self) -> &Arc<RespServer> {
        &self.plan.server
    }

    /// In RESP2, a publication looks like a reply. So a subscriber can send only a few commands.
    pub(crate) fn is_only_listening(&self) -> bool {
        self.subscriber.is_some() && !self.plan.is_resp3
    }

    pub(crate) fn refuse(&mut self, error: RespError) {
        self.plan.push_reply(encode_error(error));
    }

    pub(crate) fn close_with(&mut self, error: RespError) {
        self.refuse(error);
        self.is_closing = true;
    }

    /// Tells `CLIENT LIST` that the client is active, and in which state.
    pub(crate) fn report_status(&self) -> MutexGuard<'_, ClientStatus> {
        let mut status = self.client.activity.status();
        status.read_at = Some(Instant::now());
        status.subscriptions = self.subscriber.as_ref().map_or([0; 3], |it| it.count_by_kind());
        status.queued_commands = self.transaction.as_ref().map(|it| it.commands.len());
        status
    }

    pub(crate) fn is_logged_in(&self) -> bool {
        !self.server().needs_key || self.api_key.is_some() || self.has_password
    }

    /// Names the client in an event.
    pub(crate) fn describe_client(&self) -> String {
        let address = self.client.address.ip();
        let name = self.api_key_name().unwrap_or_else(|| "Redis client".to_owned());
        format!("{name} at {address}")
    }

    pub(crate) fn api_key_name(&self) -> Option<String> {
        self.api_key.as_ref().map(|key| api_key_name(&self.server().store.replicas, key))
    }

    /// A port needs no login only where the gRPC port needs none either.
    pub(crate) fn read_rights(&self) -> ReadRights {
        let has =
            |scope| !self.server().needs_key || self.api_key.is_some_and(|it| it.allows(scope));
        ReadRights { has_all_values: has(Scope::Values), has_users: has(Scope::ReadUsers) }
    }

    pub(crate) fn no_login() -> RespError {
        RespError::new("NOAUTH Authentication required.")
    }

    /// A subscriber with a revoked key is closed, because it would go on receiving.
    pub(crate) fn forget_revoked_key(&mut self) {
        let replicas = &self.plan.server.store.replicas;
        let is_revoked = self.api_key.take_if(|key| !has_api_key(replicas, key)).is_some();
        if is_revoked && !self.is_logged_in() && self.subscriber.take().is_some() {
            self.close_with(Self::no_login());
        }
    }

    /// Any user name is accepted, because the key alone says who calls.
    pub(crate) fn auth(&mut self, arguments: &[Bytes]) -> RespResult<()> {
        let ([key] | [_, key]) = arguments else { return Err(RespError::SYNTAX) };
        self.log_in(key)?;
        self.plan.reply(&RespReply::OK)
    }

    /// Returns false unless `word` is one of the passwords.
    fn log_in_with_password(&mut self, word: &[u8]) -> RespResult<bool> {
        let Some(passwords) = &self.plan.server.passwords else { return Ok(false) };
        let too_many =
            RespError::fixed("TRYAGAIN too many wrong passwords have come from this address");
        let (is_right, wait) = passwords.check(self.client.address.ip(), word).ok_or(too_many)?;
        self.plan.delay += wait;
        self.has_password |= is_right;
        Ok(is_right)
    }

    fn log_in(&mut self, word: &[u8]) -> RespResult<()> {
        let replicas = &self.server().store.replicas;
        let text = String::from_utf8_lossy(word.trim_ascii());
        let key = check_api_key(replicas, &text);
        let may_be_valid = key.is_none() && may_lack_api_key(replicas, &text);
        if key.is_none() && self.log_in_with_password(word)? {
            return Ok(());
        }
        if may_be_valid {
            return Err(RespError::fixed("TRYAGAIN this node cannot check the API key now"));
        }
        let Some(key) = key else {
            note_refused_api_key(&self.server().store.replicas);
            let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
            return Err(RespError::new(wrong));
        };
        if !key.allows(Scope::Values) {
            return Err(RespError::new("NOPERM the API key lacks the scope `values`"));
        }
        self.api_key = Some(key);
        self.has_password = false;
        Ok(())
    }

    pub(crate) fn hello(&mut self, mut arguments: &[Bytes]) -> RespResult<()> {
        let protocol = match arguments.split_off_first().map(|it| parse_number(it)) {
            None if self.plan.is_resp3 => 3,
            None => 2,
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
                (b"setname", [name, rest @ ..]) => self.client.set_name(name).map(|()| rest)?,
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
        self.plan.is_resp3 = protocol == 3;
        let fields = name_fields([
            ("server", RespReply::text("redis")),
            ("version", RespReply::text(REDIS_VERSION)),
            ("proto", RespReply::Integer(protocol)),
            ("id", RespReply::Integer(self.client.id)),
            ("mode", RespReply::text("standalone")),
            ("role", RespReply::text("master")),
            ("modules", RespReply::Array(Vec::new())),
        ]);
        self.plan.reply(&fields)
    }

    pub(crate) fn select(&mut self, number: &[u8]) -> RespResult<()> {
        let number @ 0..RESP_DATABASES = parse_number(number)? else {
            return Err(RespError::new("ERR DB index is out of range"));
        };
        self.set_database(number);
        self.plan.reply(&RespReply::OK)
    }

    fn set_database(&mut self, number: i64) {
        self.plan.database = number as u8;
        self.client.set_database(number);
    }

    /// Makes the connection like a new one.
    pub(crate) fn reset(&mut self) -> RespResult<()> {
        self.transaction = None;
        self.subscriber = None;
        self.api_key = None;
        self.watched = None;
        self.has_password = false;
        self.set_database(0);
        self.client.set_name(b"")?;
        self.plan.is_resp3 = false;
        self.plan.reply(&RespReply::status("RESET"))
    }

    /// The error with which Redis tells load balancers and clients that it cannot serve yet.
    pub(crate) fn out_of_service(reason: &str) -> RespError {
        RespError::new(format!("LOADING this node cannot serve: {reason}"))
    }

    pub(crate) fn ping(&mut self, arguments: &[Bytes]) -> RespResult<()> {
        if let Some(reason) = self.server().store.health.explain_failed_check() {
            return Err(Self::out_of_service(&reason));
        }
        let reply = match arguments {
            [_, _, ..] => return Err(RespError::argument_count("ping")),
            _ if self.is_only_listening() => {
                let text = arguments.first().cloned().unwrap_or_default();
                RespReply::Array(vec![RespReply::text("pong"), RespReply::text(text)])
            }
            [] => RespReply::status("PONG"),
            [text] => RespReply::text(text.clone()),
        };
        self.plan.reply(&reply)
    }

    pub(crate) fn quit(&mut self) -> RespResult<()> {
        self.is_closing = true;
        self.plan.reply(&RespReply::OK)
    }
}
