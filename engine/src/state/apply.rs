//! Applies one log entry: dispatches each command to its handler and collects the replies.
//!
//! A command that is refused gets a reply with a status; that is not an error. An entry that cannot
//! be decoded or that is out of order is an error, and changes nothing.

use std::{
    cell::{Cell, RefCell},
    sync::{Arc, atomic::Ordering},
};

use smallvec::SmallVec;
use thiserror::Error;

use super::{
    ApplyContext, ClusterInfo, CommandHashes, MetaState, ReplicatedState,
    messaging::{
        dedup::MessageIdHash, logins::TokenScope, mailboxes::EnqueueChecks,
        revocations::RevocationCause,
    },
};
use crate::{
    codec::DecodeError,
    command::{
        Command, CommandStatus, DecodedCommand, EntryReader, Init, InitCluster, RecordRef, Reply,
        Rules, ValueOperation,
    },
    format::{
        FORMAT_DEADLINES, FORMAT_KEPT_EXPIRIES, FORMAT_OLDEST, FORMAT_UNUSED_PRIMARY,
        replayed::{FORMAT_LISTED_DEVICES, FORMAT_UNLIMITED_REVOCATIONS},
    },
    limits::{
        EXPIRED_VALUES_PER_ENTRY, EXPIRED_VALUES_PER_PACED_COMMAND, GENERATION_MAX,
        PREFETCH_COMMANDS, SHARDS_MAX,
    },
    log::{EntryPayload, LogId, META_GROUP, Position},
    planted,
    time::{CorrectDate, dates::subtract_offset},
    value::KeyRouting,
};

/// Why an entry was not applied. The state is unchanged.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ApplyError {
    /// The entry is not after the last applied entry.
    #[error("entry {at} is out of order: {applied} is already applied")]
    OutOfOrder {
        /// The entry.
        at: LogId,
        /// The last applied entry.
        applied: LogId,
    },
    /// The log index does not fit into a position.
    #[error("log index {index} is too high: the maximum is 2^40 - 1")]
    IndexTooHigh {
        /// The index.
        index: u64,
    },
    /// The entry cannot be decoded.
    #[error("entry {at} is malformed: {source}")]
    Malformed {
        /// The entry.
        at: LogId,
        /// What is wrong with its bytes.
        source: DecodeError,
    },
}

impl ReplicatedState {
    /// Applies one entry and returns a reply for each of its commands, in order. Only one thread
    /// may call this at a time.
    pub(crate) fn apply(
        &self,
        at: LogId,
        payload: &EntryPayload,
    ) -> Result<Vec<Reply>, ApplyError> {
        if let Some(applied) = self.applied()
            && at <= applied
        {
            return Err(ApplyError::OutOfOrder { at, applied });
        }
        let mut replies = Vec::new();
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(bytes) => {
                self.header.write().membership = Some((at, bytes.clone()));
            }
            EntryPayload::Commands(bytes) => {
                let malformed = |source| ApplyError::Malformed { at, source };
                let reader = EntryReader::new(bytes.clone()).map_err(malformed)?;
                let stamp_ms = reader.stamp_ms();
                let is_paced = reader.is_paced();
                // The whole entry is decoded first, so that a malformed entry changes nothing.
                let mut commands = Vec::with_capacity(reader.len());
                for decoded in reader {
                    commands.push(decoded.map_err(malformed)?);
                }
                if Position::new(0, at.index, 0).is_none() {
                    return Err(ApplyError::IndexTooHigh { index: at.index });
                }
                replies = self.apply_commands(at, stamp_ms, is_paced, commands);
            }
        }
        self.header.write().applied = Some(at);
        Ok(replies)
    }

    /// Advances log time and returns it. Frees what has expired, except values.
    fn begin_entry(&self, stamp_ms: u64) -> u64 {
        let (previous_ms, now_ms, rules, format) = {
            let mut header = self.header.write();
            let previous_ms = header.log_time_ms;
            // Timestamps can go backwards: a new leader may stamp an entry before it has applied
            // its predecessor's last entries, whose timestamps may be higher.
            header.log_time_ms = previous_ms.max(stamp_ms);
            (previous_ms, header.log_time_ms, header.rules, header.format)
        };
        self.dedup.lock().forget_old_slices(now_ms, &rules);
        self.marks.write().forget_expired(now_ms);
        self.logins().retire_revocations(now_ms, format, self.range());
        self.mailboxes().drop_expired(previous_ms, now_ms, &rules, format);
        now_ms
    }

    /// Frees more expired values than the entry's `writes` can add: each write adds a value and a reply.
    /// Returns true if no expired value is left.
    fn free_values_for_entry(&self, now_ms: u64, writes: usize) -> bool {
        self.values.advance(now_ms, EXPIRED_VALUES_PER_ENTRY + 2 * writes)
    }

    /// Applies the command at `place` of an entry that is still being written. The command must be a
    /// tick, or a write of a small value without a request id.
    ///
    /// Also returns whether the entry may get more commands. In a replay, a longer entry frees more
    /// expired values at its start. So an entry may grow only if it is paced, or if no expired value is
    /// left. Otherwise the replay would end in another state.
    pub(crate) fn apply_next(
        &self,
        at: LogId,
        place: u16,
        stamp_ms: u64,
        is_paced: bool,
        command: Command,
    ) -> (Reply, bool) {
        let now_ms = if place == 0 { self.begin_entry(stamp_ms) } else { self.log_time_ms() };
        if is_paced {
            self.values.advance(now_ms, EXPIRED_VALUES_PER_PACED_COMMAND);
        }
        let may_grow = is_paced || place > 0 || self.free_values_for_entry(now_ms, 1);
        let mut decoded = DecodedCommand { command, record: None };
        let reply = self.apply_command(at, place, &mut self.build_context(now_ms), &mut decoded);
        if place == 0 {
            self.header.write().applied = Some(at);
        }
        (reply, may_grow)
    }

    fn apply_commands(
        &self,
        at: LogId,
        stamp_ms: u64,
        is_paced: bool,
        mut commands: Vec<DecodedCommand>,
    ) -> Vec<Reply> {
        let writes =
            commands.iter().map(|decoded| decoded.command.value_writes().len().max(1)).sum();
        let now_ms = self.begin_entry(stamp_ms);
        if !is_paced {
            self.free_values_for_entry(now_ms, writes);
        }
        let mut replies = Vec::with_capacity(commands.len());
        let was_copy = self.is_unsealed_copy();
        let mut context = self.build_context(now_ms);
        for chunk in commands.chunks_mut(PREFETCH_COMMANDS) {
            let chunk_hashes = self.prefetch(chunk);
            for (decoded, hashes) in chunk.iter_mut().zip(&chunk_hashes) {
                // The predecessor answers the entry that seals a hand-over, and refuses the commands for
                // the successor after the seal. So the successor must not apply them either.
                let is_after_seal = was_copy && !self.is_unsealed_copy();
                if is_after_seal && decoded.command.routing_key().is_some() {
                    replies.push(decoded.command.build_refusal(CommandStatus::Unavailable));
                    continue;
                }
                if is_paced {
                    self.values.advance(now_ms, EXPIRED_VALUES_PER_PACED_COMMAND);
                }
                let place = u16::try_from(replies.len()).unwrap_or(u16::MAX);
                context.hashes = *hashes;
                replies.push(self.apply_command(at, place, &mut context, decoded));
                // A command with a prefetched user never changes the header. Any other command may.
                if hashes.user.is_none() {
                    context = self.build_context(now_ms);
                }
            }
        }
        self.values.table.lock().close_reply_block();
        replies
    }

    /// Prefetches memory for at most [`PREFETCH_COMMANDS`] commands, and returns their hashes.
    /// The state does not change.
    fn prefetch(&self, commands: &[DecodedCommand]) -> [CommandHashes; PREFETCH_COMMANDS] {
        let mut hashes = [CommandHashes::default(); PREFETCH_COMMANDS];
        let (is_initialized, key, format) = {
            let header = self.header.read();
            (header.is_initialized, header.dedup_key, header.format)
        };
        // The hashes depend on the format, and on the key that `Init` sets.
        let raises_format = commands
            .iter()
            .any(|it| matches!(it.command, Command::RaiseFormat(_) | Command::RequireFormat(_)));
        if !is_initialized || raises_format {
            return hashes;
        }
        if commands.len() > 1 && matches!(commands[0].command, Command::WriteValue(_)) {
            self.values.index.prefetch(commands.iter().filter_map(|it| match &it.command {
                Command::WriteValue(write) => Some(&write.key),
                _ => None,
            }));
        }
        let mut users = SmallVec::<[_; PREFETCH_COMMANDS]>::new();
        for (decoded, hashes) in commands.iter().zip(&mut hashes) {
            let Some(name) = user_of(&decoded.command) else { continue };
            let user = self.users.key(name);
            hashes.user = Some(user.hashes);
            users.push(user);
            hashes.message_id =
                decoded.command.message().map(|message| MessageIdHash::of(&key, message, format));
        }
        if users.len() > 1 {
            let dedup = self.dedup.lock();
            for command_hashes in &hashes {
                if let Some(id) = &command_hashes.message_id {
                    dedup.prefetch(id);
                }
            }
            drop(dedup);
            self.users.prefetch(&users);
        }
        hashes
    }

    /// Copies what commands need from the header.
    fn build_context(&self, now_ms: u64) -> ApplyContext {
        let header = self.header.read();
        let offset_ms = header.calendar.offset_ms();
        ApplyContext {
            now_ms,
            unix_ms: subtract_offset(now_ms, offset_ms),
            position: Position::NONE,
            rules: header.rules,
            format: header.format,
            dedup_key: header.dedup_key,
            group: header.group,
            is_initialized: header.is_initialized,
            generation: header.generation,
            offset_ms,
            has_date_corrections: header.calendar.has_corrections(),
            hashes: CommandHashes::default(),
            expired_messages: Cell::new(0),
            ended_tabs: RefCell::default(),
        }
    }

    /// Checks and applies one command, and converts the times in it between dates and log time.
    fn apply_command(
        &self,
        at: LogId,
        place: u16,
        context: &mut ApplyContext,
        decoded: &mut DecodedCommand,
    ) -> Reply {
        context.position =
            Position::new(context.generation, at.index, place).unwrap_or(Position::NONE);
        let context = &*context;
        let DecodedCommand { ref mut command, record } = *decoded;
        // `EntryBuilder` has checked the command, but another program may have written the log.
        if let Err(status) = command.check() {
            return command.build_refusal(status);
        }
        if context.group == META_GROUP {
            let run = |command: &Command| self.apply_meta(context, command);
            return match command {
                Command::Marked(marked) => self.apply_marked(context, marked, &run),
                other => run(other),
            };
        }
        command.shift_expiry_dates(context.offset_ms);
        let mut reply = self.dispatch(context, command, record);
        if context.has_date_corrections
            && let Reply::Enqueued(enqueued) = &mut reply
        {
            let calendar = &self.header.read().calendar;
            calendar.convert_message(&mut enqueued.enqueued_at_ms, &mut enqueued.expires_at_ms);
        }
        if context.expired_messages.get() > 0 {
            self.expired_messages.fetch_add(context.expired_messages.take(), Ordering::Relaxed);
        }
        if !context.ended_tabs.borrow().is_empty() {
            return Reply::EndedTabs {
                reply: Box::new(reply),
                sessions: context.ended_tabs.take(),
            };
        }
        reply
    }

    /// Calls the function of a command for a shard.
    ///
    /// The functions of rare commands are `#[inline(never)]`. Otherwise they all become part of
    /// this function, which then takes long to optimize.
    fn dispatch(
        &self,
        context: &ApplyContext,
        command: &Command,
        record: Option<RecordRef>,
    ) -> Reply {
        // The decoder has found the record of each command that has a body.
        let body = record.unwrap_or(RecordRef { offset: 0, len: 0, crc: 0 });
        match command {
            Command::Init(c) => Reply::Done(self.init(c)),
            Command::Tick => Reply::Done(CommandStatus::Ok),
            Command::CorrectDate(c) => Reply::Done(self.correct_date(context.now_ms, *c)),
            command if !context.is_initialized || !self.owns(context, command) => {
                command.build_refusal(CommandStatus::Unavailable)
            }
            Command::HandOver(c) => Reply::Done(self.apply_hand_over(*c, context.position.get())),
            Command::UseHashTags => {
                self.header.write().key_routing = KeyRouting::HashTag;
                Reply::Done(CommandStatus::Ok)
            }
            Command::SetRules(c) => Reply::Done(self.set_rules(c)),
            Command::RaiseFormat(c) => Reply::Done(self.raise_shard_format(context, c.to)),
            Command::RequireFormat(c) => Reply::Done(self.raise_shard_format(context, c.format)),
            Command::Marked(c) => {
                self.apply_marked(context, c, &|command| self.dispatch(context, command, record))
            }
            Command::Claim(c) => {
                self.claim_unless_marked(c, || Reply::Claimed(self.sessions().claim(context, c)))
            }
            Command::ClaimWithToken(c) => self.claim_unless_marked(&c.claim, || {
                Reply::Claimed(self.logins().claim_with_token(context, c, TokenScope::Device))
            }),
            Command::ClaimWithUserToken(c) => self.claim_unless_marked(&c.claim, || {
                Reply::Claimed(self.logins().claim_with_token(context, c, TokenScope::User))
            }),
            Command::ClaimShared(c) => self.claim_unless_marked(&c.claim, || {
                self.logins().claim_tab(context, c, TokenScope::Device, &self.mailboxes())
            }),
            Command::ClaimSharedWithUserToken(c) => self.claim_unless_marked(&c.claim, || {
                self.logins().claim_tab(context, c, TokenScope::User, &self.mailboxes())
            }),
            Command::ResumeTab(c) => self.claim_unless_marked(&c.login.claim, || {
                self.logins().resume_tab(context, c, &self.mailboxes())
            }),
            Command::CancelClaim(c) => Reply::Released(self.cancel_claim(context, c)),
            Command::Release(c) => Reply::Released(self.sessions().release(context, c)),
            Command::Unregister(c) => Reply::Unregistered(self.sessions().unregister(context, c)),
            Command::ForgetPushToken(c) => Reply::Done(self.sessions().forget_push_token(c)),
            Command::Revoke(c) => {
                Reply::Revoked(self.logins().revoke(context, c, RevocationCause::Operator))
            }
            Command::RevokeRemovedDevice(c) => {
                Reply::Revoked(self.logins().revoke(context, c, RevocationCause::Removal))
            }
            Command::Erase(c) => Reply::Erased(self.logins().erase(context, c, &self.values)),
            Command::Sweep(c) => Reply::Swept(self.sessions().sweep(context, c)),
            Command::Ack(c) => Reply::Acked(self.mailboxes().ack(context, c)),
            Command::Purge(c) => Reply::Purged(self.mailboxes().purge(context, c)),
            Command::ClaimKey(c) => Reply::KeyClaimed(self.device_keys().claim_key(context, c)),
            Command::SetDeviceList(c) => Reply::Done(self.device_keys().set_device_list(c)),
            Command::SetListedDevices(c) => Reply::Done(self.device_keys().set_listed_devices(c)),
            Command::Access(user, c) => Reply::Done(self.access.write().apply(context, user, c)),
            Command::Enqueue(c) => {
                self.mailboxes().enqueue(context, c, EnqueueChecks::default(), body)
            }
            Command::EnqueueForDevices(c) => {
                let device_list_version = Some(c.device_list_version);
                let checks = EnqueueChecks { device_list_version, ..EnqueueChecks::default() };
                self.mailboxes().enqueue(context, &c.enqueue, checks, body)
            }
            Command::EnqueueFromUser(c) => {
                let device_list_version = c.device_list_version;
                let default_policy = Some(c.default_policy);
                let checks = EnqueueChecks { device_list_version, default_policy, deadline: None };
                self.mailboxes().enqueue(context, &c.enqueue, checks, body)
            }
            Command::EnqueueWithDeadline(_) if !context.has_format(FORMAT_DEADLINES) => {
                command.build_refusal(CommandStatus::Unavailable)
            }
            Command::EnqueueWithDeadline(c) => {
                let checks = EnqueueChecks {
                    device_list_version: c.device_list_version,
                    default_policy: c.default_policy,
                    deadline: Some(c),
                };
                self.mailboxes().enqueue(context, &c.enqueue, checks, body)
            }
            Command::PublishKeys(c) => {
                Reply::Done(self.device_keys().publish_keys(context, c, body))
            }
            Command::WriteValue(c) => {
                let mut reply = self.values.table.lock().apply(c, record, context);
                if matches!(c.operation, ValueOperation::Flush) {
                    reply.number = self.range().shards().into();
                }
                Reply::Value(reply)
            }
            Command::WriteBatch(c) => {
                Reply::Value(self.values.table.lock().apply_batch(c, record, context))
            }
            Command::StepEffects(c) => {
                Reply::Value(self.values.table.lock().apply_effects(c, record, context))
            }
            Command::SetExpiryRule(_) | Command::AckNotices(_)
                if !context.has_format(FORMAT_KEPT_EXPIRIES) =>
            {
                command.build_refusal(CommandStatus::Invalid)
            }
            Command::SetExpiryRule(c) if self.range().covers(c.range) => {
                Reply::Done(self.values.table.lock().set_expiry_rule(c, context.position.get()))
            }
            Command::AckNotices(c) if c.ids.iter().all(|id| self.owns_notice(*id)) => {
                self.values.table.lock().ack_notices(c);
                Reply::Done(CommandStatus::Ok)
            }
            Command::SetExpiryRule(_) | Command::AckNotices(_) => {
                command.build_refusal(CommandStatus::Unavailable)
            }
            Command::InitCluster(_)
            | Command::SetNode(_)
            | Command::RegisterGateway(_)
            | Command::EndIncarnation(_)
            | Command::SetNodeState(_)
            | Command::SetPlacement(_)
            | Command::BeginMoves(_)
            | Command::NoteMove(_)
            | Command::EndMove(_)
            | Command::ReadmitNode(_)
            | Command::AddApiKey(_)
            | Command::Split(_)
            | Command::Cell(_)
            | Command::SetIntent(_)
            | Command::RemoveApiKey(_) => command.build_refusal(CommandStatus::Invalid),
        }
    }

    #[inline(never)]
    fn apply_meta(&self, context: &ApplyContext, command: &Command) -> Reply {
        let mut meta = self.meta.write();
        let mut next = Arc::unwrap_or_clone(Arc::clone(&meta));
        let reply = match command {
            Command::Tick => Reply::Done(CommandStatus::Ok),
            Command::CorrectDate(c) => Reply::Done(self.correct_date(context.now_ms, *c)),
            Command::InitCluster(c) => Reply::Done(self.init_cluster(&mut next, c)),
            other => next.apply(context, other),
        };
        if next != **meta {
            next.set_version(context.position.get(), &meta);
            *meta = Arc::new(next);
        }
        reply
    }

    fn init_cluster(&self, meta: &mut MetaState, command: &InitCluster) -> CommandStatus {
        let InitCluster { cluster_id, shards, generation } = *command;
        if !shards.is_power_of_two() || shards > SHARDS_MAX || generation > GENERATION_MAX {
            return CommandStatus::Invalid;
        }
        meta.cluster.get_or_insert(ClusterInfo { cluster_id, shards });
        let mut header = self.header.write();
        if !header.is_initialized || generation > header.generation {
            header.is_initialized = true;
            header.generation = generation;
        }
        CommandStatus::Ok
    }

    #[inline(never)]
    fn correct_date(&self, now_ms: u64, command: CorrectDate) -> CommandStatus {
        self.header.write().calendar.correct(now_ms, command);
        self.values.set_date_offset(command.offset_ms);
        CommandStatus::Ok
    }

    /// True if the user or the keys of `command` lie in the range of this shard.
    fn owns(&self, context: &ApplyContext, command: &Command) -> bool {
        let writes = command.value_writes();
        let owns_all = if let Command::StepEffects(effects) = command {
            effects.keys().all(|key| self.owns_value(key))
        } else if !writes.is_empty() {
            writes.iter().all(|write| self.owns_value(&write.key))
        } else if let Some(hashes) = context.hashes.user {
            self.range().contains_hash(|| hashes.fixed)
        } else {
            command.routing_key().is_none_or(|user| self.range().contains(user))
        };
        owns_all || planted::WRITE_AFTER_SEAL.is_planted()
    }

    fn init(&self, command: &Init) -> CommandStatus {
        if command.generation > GENERATION_MAX || !command.rules.is_valid() {
            return CommandStatus::Invalid;
        }
        let mut header = self.header.write();
        if header.is_initialized && command.generation <= header.generation {
            return CommandStatus::Ok;
        }
        header.generation = command.generation;
        if !header.is_initialized {
            // The key never changes after the first `Init`, because the ids in the dedup window are
            // hashed with it.
            header.dedup_key = command.dedup_key;
            self.users.set_key(&command.dedup_key);
            header.rules = command.rules;
            header.is_initialized = true;
        }
        CommandStatus::Ok
    }

    fn set_rules(&self, rules: &Rules) -> CommandStatus {
        if !rules.is_valid() {
            return CommandStatus::Invalid;
        }
        self.header.write().rules = *rules;
        CommandStatus::Ok
    }

    fn raise_shard_format(&self, context: &ApplyContext, to: u32) -> CommandStatus {
        let Ok(format) = u8::try_from(to) else { return CommandStatus::Invalid };
        if format < context.format {
            return CommandStatus::Invalid;
        }
        if !context.has_format(FORMAT_UNLIMITED_REVOCATIONS) && to >= FORMAT_UNLIMITED_REVOCATIONS {
            self.logins().mark_earlier_revoked_sessions();
        }
        // A new shard rises from the oldest format in one step.
        let has_served = context.has_format(FORMAT_OLDEST + 1);
        if has_served && !context.has_format(FORMAT_UNUSED_PRIMARY) && to >= FORMAT_UNUSED_PRIMARY {
            self.primary_logins.write().begin_incomplete(context.now_ms);
        }
        self.header.write().format = format;
        self.values.set_format(format);
        if !context.has_format(FORMAT_LISTED_DEVICES) && to >= FORMAT_LISTED_DEVICES {
            let seq = context.position.get();
            self.dedup.lock().mark_format_change(seq, context.now_ms, &context.rules);
        }
        CommandStatus::Ok
    }
}

/// The user whose record the command accesses. `None` for rare commands, which need no prefetch.
fn user_of(command: &Command) -> Option<&[u8]> {
    match command {
        Command::Claim(c) => Some(&c.device.user),
        Command::ClaimWithToken(c)
        | Command::ClaimWithUserToken(c)
        | Command::ClaimShared(c)
        | Command::ClaimSharedWithUserToken(c) => Some(&c.claim.device.user),
        Command::ResumeTab(c) => Some(&c.login.claim.device.user),
        Command::Release(c) => Some(&c.device.user),
        Command::Ack(c) => Some(&c.device.user),
        other => other.message().map(|message| &message.to_user[..]),
    }
}
