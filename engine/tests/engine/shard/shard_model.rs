//! A model of a shard, made of ordinary maps, and checks that compare a shard with it. The fuzz
//! targets use this file as well.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;
use switchboard_engine::{
    ALL_DEVICES, CommandStatus, DeviceId, MessageKind, PRIMARY_DEVICE, Rules, Session,
    directory::DEADLINE_NAMESPACE,
    internal::{
        Claim, ClaimReply, ClaimWithToken, Command, DeviceEnqueueReply, Enqueue, EnqueueReply,
        FormatFeature, Reply, Shard, TabRefusal, ValueKey,
        limits::{
            DAY_MS, ENDED_TAB_LIFE_MS, NOTICE_LIFETIME_MS_DEFAULT, PRIMARY_LOGIN_LIFE_MS,
            REVOCATION_LIFE_MS,
        },
        replayed::{
            FORMAT_FULL_RECEIPT_LIMITS, FORMAT_LISTED_DEVICES, FORMAT_UNLIMITED_REVOCATIONS,
        },
    },
};

/// A message in a mailbox, with all fields that a fetch returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ModelMessage {
    pub(crate) seq: u64,
    pub(crate) prev_seq: u64,
    pub(crate) message_id: [u8; 16],
    pub(crate) body: Bytes,
    pub(crate) is_receipt: bool,
    pub(crate) enqueued_at_ms: u64,
    pub(crate) expires_at_ms: u64,
}

/// The session of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModelSession {
    pub(crate) epoch: u64,
    pub(crate) connection_id: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelDevice {
    pub(crate) session: Option<ModelSession>,
    pub(crate) last_seen_ms: u64,
    pub(crate) mailbox: Vec<ModelMessage>,
    /// Whether the device is removed when its session ends: its user was erased, or it is a tab that has
    /// missed a message.
    is_erased: bool,
    is_tab: bool,
    /// Set for an ended tab.
    tab_expiry_ms: Option<u64>,
}

impl ModelDevice {
    pub(crate) fn tail(&self) -> u64 {
        self.mailbox.last().map_or(0, |message| message.seq)
    }

    fn has_room(&self, command: &Enqueue, rules: &Rules, format: u32) -> bool {
        let is_receipt = command.kind == MessageKind::Receipt;
        let same_kind = self.mailbox.iter().filter(|message| message.is_receipt == is_receipt);
        let bytes: u64 = same_kind.clone().map(|message| message.body.len() as u64).sum();
        let share = if is_receipt && format < FORMAT_FULL_RECEIPT_LIMITS { 10 } else { 1 };
        (same_kind.count() as u64) < u64::from(rules.mailbox_messages_max / share)
            && bytes + command.body.len() as u64 <= rules.mailbox_bytes_max / u64::from(share)
    }

    /// Drops the oldest content messages until the new message fits. Does nothing if the rules do
    /// not allow this.
    fn make_room(&mut self, command: &Enqueue, rules: &Rules) {
        let fits = command.body.len() as u64 <= rules.mailbox_bytes_max;
        if !rules.drop_oldest || command.kind != MessageKind::Content || !fits {
            return;
        }
        while !self.has_room(command, rules, FORMAT_FULL_RECEIPT_LIMITS) {
            let oldest = self.mailbox.iter().position(|message| !message.is_receipt);
            let Some(oldest) = oldest else { return };
            self.mailbox.remove(oldest);
        }
    }
}

/// The expected reply to an enqueue.
#[derive(Debug)]
pub(crate) enum ExpectedEnqueue {
    New(CommandStatus, Vec<DeviceEnqueueReply>),
    Duplicate(Vec<DeviceEnqueueReply>),
}

/// The recipient, if the format has one in the id, and the id that the sender has chosen.
type ModelMessageId = (Option<Bytes>, [u8; 16]);

/// The expected state of a shard.
#[derive(Debug)]
pub(crate) struct ShardModel {
    pub(crate) rules: Rules,
    pub(crate) format: u32,
    pub(crate) generation: u8,
    pub(crate) now_ms: u64,
    /// Registered devices. The primary device always exists, but is in the map only after its first
    /// use.
    devices: BTreeMap<DeviceId, ModelDevice>,
    /// The seq of each message id, and when the message was stored.
    ids: BTreeMap<ModelMessageId, (u64, u64)>,
    /// The seqs of the messages that no new device inherits.
    for_one_device: BTreeSet<u64>,
    /// The users whose first device had another number, and whether that is certain. A shard knows
    /// of an expired login only while the device is stored, so the model then follows the next message.
    unused_primaries: BTreeMap<Bytes, bool>,
    /// When the login of each user's primary device or tab expires.
    primary_logins: BTreeMap<Bytes, u64>,
    /// When the logins from before format 11 have expired.
    earlier_logins_expire_at_ms: u64,
    /// Position and time of the latest revocation of each device. Device 0 stands for all devices
    /// of the user.
    revocations: BTreeMap<DeviceId, (u64, u64)>,
    /// The same for the revocations of single devices that also cover user tokens.
    operator_revocations: BTreeMap<DeviceId, (u64, u64)>,
    /// The epochs of revoked sessions whose revocations have left the table, from format 10 on.
    long_revoked_epochs: BTreeSet<u64>,
    /// The tabs that the current command has ended as a side effect.
    ended_tabs: Vec<ModelSession>,
    /// When each deadline passes, by recipient and seq.
    deadlines: BTreeMap<(Bytes, u64), u64>,
    /// When the notice of each missed deadline expires.
    missed_deadlines: BTreeMap<(Bytes, u64), u64>,
}

impl ShardModel {
    pub(crate) fn new(rules: Rules, now_ms: u64) -> Self {
        Self {
            rules,
            format: 1,
            generation: 0,
            now_ms,
            devices: BTreeMap::new(),
            ids: BTreeMap::new(),
            for_one_device: BTreeSet::new(),
            unused_primaries: BTreeMap::new(),
            primary_logins: BTreeMap::new(),
            earlier_logins_expire_at_ms: 0,
            revocations: BTreeMap::new(),
            operator_revocations: BTreeMap::new(),
            long_revoked_epochs: BTreeSet::new(),
            ended_tabs: Vec::new(),
            deadlines: BTreeMap::new(),
            missed_deadlines: BTreeMap::new(),
        }
    }

    /// Sets log time, removes expired messages and tabs, and forgets old revocations.
    pub(crate) fn advance_to(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.missed_deadlines.retain(|_, expires_at_ms| *expires_at_ms > now_ms);
        for (message, _) in self.deadlines.extract_if(.., |_, at_ms| *at_ms <= now_ms) {
            self.missed_deadlines.insert(message, now_ms + NOTICE_LIFETIME_MS_DEFAULT);
        }
        self.primary_logins.retain(|_, expires_at_ms| *expires_at_ms > now_ms);
        self.devices.retain(|_, device| device.tab_expiry_ms.is_none_or(|at_ms| at_ms > now_ms));
        for device in self.devices.values_mut() {
            device.mailbox.retain(|message| message.expires_at_ms > now_ms);
        }
        if self.format >= FORMAT_UNLIMITED_REVOCATIONS {
            self.long_revoked_epochs = self.revoked_epochs();
        }
        for revocations in [&mut self.revocations, &mut self.operator_revocations] {
            revocations.retain(|_, (_, at_ms)| *at_ms + REVOCATION_LIFE_MS > now_ms);
        }
    }

    /// The numbers of a user's devices, ascending, without ended tabs.
    pub(crate) fn device_numbers(&self, user: &Bytes) -> Vec<u16> {
        let mut numbers = self.stored_numbers(user);
        numbers.retain(|it| self.device(&DeviceId::new(user.clone(), *it)).tab_expiry_ms.is_none());
        numbers
    }

    /// Like [`Self::device_numbers`], with ended tabs.
    pub(crate) fn stored_numbers(&self, user: &Bytes) -> Vec<u16> {
        let registered = self.devices.keys().filter(|id| id.user == *user).map(|id| id.device);
        let mut numbers: Vec<u16> = registered.chain([PRIMARY_DEVICE]).collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    pub(crate) fn device(&self, id: &DeviceId) -> ModelDevice {
        self.devices.get(id).cloned().unwrap_or_default()
    }

    fn tabs_of(&self, user: &Bytes) -> Vec<DeviceId> {
        let tabs = self.devices.iter().filter(|(id, device)| id.user == *user && device.is_tab);
        tabs.map(|(id, _)| id.clone()).collect()
    }

    /// The primary device for a tab, and otherwise the device itself.
    fn login_of(&self, id: &DeviceId) -> DeviceId {
        if self.device(id).is_tab { primary_of(id) } else { id.clone() }
    }

    fn end_tab(&mut self, tab: &DeviceId) {
        self.ended_tabs.extend(self.devices.remove(tab).and_then(|tab| tab.session));
    }

    fn is_resumable(&self, id: &DeviceId) -> bool {
        let ModelDevice { session, is_tab, is_erased, .. } = self.device(id);
        let is_revoked = session.is_some_and(|it| self.revoked_epochs().contains(&it.epoch));
        FormatFeature::ResumedTabs.is_in(self.format) && is_tab && !is_erased && !is_revoked
    }

    /// Applies to the tab `id`, or to all tabs of a primary device.
    fn forbid_resuming(&mut self, id: &DeviceId) {
        if !FormatFeature::ResumedTabs.is_in(self.format) {
            return;
        }
        for tab in self.tabs_of(&id.user) {
            if tab == *id || id.device == PRIMARY_DEVICE {
                self.devices.entry(tab).or_default().is_erased = true;
            }
        }
        self.remove_ended();
    }

    fn remember_primary_login(&mut self, id: &DeviceId) {
        let session = self.device(id).session;
        let is_valid = session.is_some_and(|it| !self.revoked_epochs().contains(&it.epoch));
        let is_primary = self.login_of(id).device == PRIMARY_DEVICE;
        if is_valid && is_primary && FormatFeature::UnusedPrimary.is_in(self.format) {
            let expires_at_ms = (self.now_ms + PRIMARY_LOGIN_LIFE_MS).next_multiple_of(DAY_MS);
            self.primary_logins.insert(id.user.clone(), expires_at_ms);
        }
    }

    fn end_session(&mut self, id: &DeviceId) -> Option<ModelSession> {
        self.remember_primary_login(id);
        let tab_expiry_ms = self.is_resumable(id).then_some(self.now_ms + ENDED_TAB_LIFE_MS);
        let device = self.devices.get_mut(id)?;
        let ended = device.session.take()?;
        device.last_seen_ms = self.now_ms;
        device.tab_expiry_ms = tab_expiry_ms;
        self.remove_ended();
        Some(ended)
    }

    /// True if the user has a device besides the primary one that is not erased.
    fn has_other_device(&self, user: &Bytes) -> bool {
        self.devices.iter().any(|(id, device)| {
            id.user == *user && id.device != PRIMARY_DEVICE && (device.is_tab || !device.is_erased)
        })
    }

    /// Whether a message for all devices leaves out the primary one. `was_skipped` is what the shard did.
    fn skips_primary(&mut self, user: &Bytes, was_skipped: bool) -> bool {
        if self.now_ms < self.earlier_logins_expire_at_ms {
            return false;
        }
        let Some(is_certain) = self.unused_primaries.remove(user) else { return false };
        if is_certain || was_skipped {
            self.unused_primaries.insert(user.clone(), true);
        }
        is_certain || was_skipped
    }

    pub(crate) fn session_count(&self) -> usize {
        self.devices.values().filter(|device| device.session.is_some()).count()
    }

    pub(crate) fn message_count(&self) -> usize {
        self.devices.values().map(|device| device.mailbox.len()).sum()
    }

    /// Applies an enqueue. A shard remembers a message id for at least the dedup horizon, and for
    /// at most an eighth longer. In that last eighth, a repeat may or may not count as a duplicate,
    /// so the model follows the shard's `reply`.
    pub(crate) fn enqueue(
        &mut self,
        c: &Enqueue,
        seq: u64,
        reply: &EnqueueReply,
    ) -> ExpectedEnqueue {
        let was_duplicate = reply.status == CommandStatus::Duplicate;
        let was_skipped = reply.stored.iter().all(|stored| stored.device != PRIMARY_DEVICE);
        let has_recipient = self.format >= FORMAT_LISTED_DEVICES;
        let id = (has_recipient.then(|| c.to_user.clone()), c.message_id);
        let known = self.ids.get(&id).or_else(|| self.ids.get(&(None, c.message_id)));
        if let Some((original, at_ms)) = known.copied() {
            let age_ms = self.now_ms - at_ms;
            let horizon_ms = self.rules.dedup_horizon_ms;
            let may_be_forgotten = age_ms >= horizon_ms && age_ms < horizon_ms + horizon_ms / 8 + 1;
            if age_ms < horizon_ms || (may_be_forgotten && was_duplicate) {
                return ExpectedEnqueue::Duplicate(self.find_in_mailboxes(c, original));
            }
        }
        let tabs = self.tabs_of(&c.to_user);
        let mut lasting = self.device_numbers(&c.to_user);
        lasting.retain(|number| tabs.iter().all(|tab| tab.device != *number));
        let numbers = match c.to_device {
            0 if self.skips_primary(&c.to_user, was_skipped) => lasting[1..].to_vec(),
            0 => lasting,
            number if lasting.contains(&number) => vec![number],
            _ => return ExpectedEnqueue::New(CommandStatus::Invalid, Vec::new()),
        };
        let mut stored: Vec<DeviceEnqueueReply> =
            numbers.iter().map(|n| self.store_message(c, *n, seq)).collect();
        let is_stored = |stored: &DeviceEnqueueReply| stored.status == CommandStatus::Ok;
        if stored[0].device == PRIMARY_DEVICE && is_stored(&stored[0]) {
            stored.extend(tabs.iter().filter_map(|tab| self.copy_to_tab(c, tab, seq)));
        } else if stored[0].device == PRIMARY_DEVICE && stored.iter().any(is_stored) {
            self.forbid_resuming(&DeviceId::new(c.to_user.clone(), PRIMARY_DEVICE));
        }
        if stored.iter().all(|stored| stored.status == CommandStatus::MailboxFull) {
            return ExpectedEnqueue::New(CommandStatus::MailboxFull, stored);
        }
        self.ids.insert(id, (seq, self.now_ms));
        let marks_any_device = FormatFeature::UnusedPrimary.is_in(self.format);
        if (c.to_device == PRIMARY_DEVICE && self.format >= 9)
            || (c.to_device != 0 && marks_any_device)
        {
            self.for_one_device.insert(seq);
        }
        ExpectedEnqueue::New(CommandStatus::Ok, stored)
    }

    /// Returns the reply of a tab that has a session and room.
    fn copy_to_tab(&mut self, c: &Enqueue, tab: &DeviceId, seq: u64) -> Option<DeviceEnqueueReply> {
        let before = self.device(tab);
        let copy = self.store_message(c, tab.device, seq);
        if copy.status != CommandStatus::Ok {
            self.end_tab(tab);
            return None;
        }
        let has_dropped = self.device(tab).mailbox.len() <= before.mailbox.len();
        if has_dropped {
            self.forbid_resuming(tab);
        }
        before.session.map(|_| copy)
    }

    fn find_in_mailboxes(&self, c: &Enqueue, seq: u64) -> Vec<DeviceEnqueueReply> {
        let numbers = self.device_numbers(&c.to_user);
        let addressed = numbers.iter().filter(|n| {
            [0, self.login_of(&DeviceId::new(c.to_user.clone(), **n)).device].contains(&c.to_device)
        });
        let waits = |number: &&u16| {
            let id = DeviceId { user: c.to_user.clone(), device: **number };
            self.device(&id).mailbox.iter().any(|message| message.seq == seq)
        };
        let status = CommandStatus::Duplicate;
        addressed
            .filter(waits)
            .map(|n| DeviceEnqueueReply {
                device: *n,
                seq,
                prev_seq: 0,
                status,
                is_tab: self.is_copy_for_tab(c, *n),
            })
            .collect()
    }

    fn is_copy_for_tab(&self, c: &Enqueue, number: u16) -> bool {
        self.login_of(&DeviceId::new(c.to_user.clone(), number)).device != number
    }

    fn store_message(&mut self, c: &Enqueue, number: u16, seq: u64) -> DeviceEnqueueReply {
        let is_tab = self.is_copy_for_tab(c, number);
        let id = DeviceId { user: c.to_user.clone(), device: number };
        let ttl_ms = if c.ttl_ms == 0 { u64::MAX } else { c.ttl_ms }.min(self.rules.ttl_ms_max);
        let rules = self.rules;
        let format = self.format;
        let now_ms = self.now_ms;
        let device = self.devices.entry(id).or_default();
        let prev_seq = device.tail();
        device.make_room(c, &rules);
        if !device.has_room(c, &rules, format) {
            return DeviceEnqueueReply {
                device: number,
                seq: 0,
                prev_seq: 0,
                status: CommandStatus::MailboxFull,
                is_tab,
            };
        }
        device.mailbox.push(ModelMessage {
            seq,
            prev_seq,
            message_id: c.message_id,
            body: c.body.clone(),
            is_receipt: c.kind == MessageKind::Receipt,
            enqueued_at_ms: now_ms,
            expires_at_ms: now_ms + ttl_ms,
        });
        DeviceEnqueueReply { device: number, seq, prev_seq, status: CommandStatus::Ok, is_tab }
    }

    /// Returns the replaced session and the evicted device (0 if none). `None` if the user has too
    /// many devices. See [`Self::inherit_messages`] for `backlog`.
    pub(crate) fn claim(
        &mut self,
        id: &DeviceId,
        epoch: u64,
        connection_id: u64,
        backlog: u64,
    ) -> Option<(Option<ModelSession>, u16)> {
        let primary = self.device(&primary_of(id));
        let is_first = FormatFeature::UnusedPrimary.is_in(self.format)
            && id.device != PRIMARY_DEVICE
            && primary.session.is_none()
            && !self.primary_logins.contains_key(&id.user)
            && !self.has_other_device(&id.user);
        if id.device == PRIMARY_DEVICE {
            self.unused_primaries.remove(&id.user);
        }
        let replaced_tab = self.replace_tab(id);
        let mut evicted = 0;
        if self.lacks_room_for(id) {
            evicted = self.find_idle_device(&id.user)?;
            self.devices.remove(&DeviceId { user: id.user.clone(), device: evicted });
        }
        if self.format >= FORMAT_LISTED_DEVICES && !self.devices.contains_key(id) {
            let mailbox = self.inherit_messages(id, backlog);
            self.devices.insert(id.clone(), ModelDevice { mailbox, ..<_>::default() });
        }
        if is_first {
            self.unused_primaries.insert(id.user.clone(), primary.last_seen_ms == 0);
        }
        let device = self.devices.entry(id.clone()).or_default();
        device.last_seen_ms = self.now_ms;
        device.is_erased = false;
        let replaced = device.session.replace(ModelSession { epoch, connection_id });
        Some((replaced.or(replaced_tab), evicted))
    }

    /// What a new device gets of the messages for a primary device that has not logged in. A shard may
    /// forget an earlier login, so the model then follows the `backlog` in its reply.
    fn inherit_messages(&self, new: &DeviceId, backlog: u64) -> Vec<ModelMessage> {
        if let Some(is_certain) = self.unused_primaries.get(&new.user) {
            let mailbox = self.find_common_messages(new, true, backlog > 0);
            if *is_certain || mailbox.len() as u64 == backlog {
                return mailbox;
            }
        }
        self.find_common_messages(new, false, backlog > 0)
    }

    fn find_common_messages(
        &self,
        new: &DeviceId,
        skips_primary: bool,
        has_backlog: bool,
    ) -> Vec<ModelMessage> {
        let mut receivers = self.devices.iter().filter(|(id, it)| {
            id.user == new.user && !it.is_tab && !(skips_primary && id.device == PRIMARY_DEVICE)
        });
        let Some((id, first)) = receivers.next() else { return Vec::new() };
        let has_logged_in = first.session.is_some() || (first.last_seen_ms > 0 && !has_backlog);
        if !skips_primary && (id.device != PRIMARY_DEVICE || has_logged_in) {
            return Vec::new();
        }
        let mut mailbox = first.mailbox.clone();
        mailbox.retain(|it| !it.is_receipt && !self.for_one_device.contains(&it.seq));
        for (_, other) in receivers {
            mailbox.retain(|message| other.mailbox.iter().any(|it| it.seq == message.seq));
        }
        mailbox
    }

    /// Returns the session of an older tab, if the new tab has replaced one.
    fn claim_tab(
        &mut self,
        id: &DeviceId,
        session: ModelSession,
    ) -> Result<Option<ModelSession>, TabRefusal> {
        if self.devices.contains_key(id) {
            return Err(TabRefusal::NumberTaken);
        }
        let replaced = self.replace_tab(id);
        if self.lacks_room_for(id) {
            return Err(TabRefusal::TooManyDevices);
        }
        self.unused_primaries.remove(&id.user);
        let mailbox = self.device(&primary_of(id)).mailbox;
        let tab = ModelDevice { session: Some(session), mailbox, is_tab: true, ..<_>::default() };
        self.devices.insert(id.clone(), tab);
        self.remember_primary_login(id);
        Ok(replaced)
    }

    /// Returns the session that the tab still had.
    fn resume_tab(
        &mut self,
        id: &DeviceId,
        session: ModelSession,
    ) -> Result<Option<ModelSession>, TabRefusal> {
        if !self.is_resumable(id) {
            return Err(TabRefusal::NotResumable);
        }
        let tab = self.devices.entry(id.clone()).or_default();
        tab.tab_expiry_ms = None;
        Ok(tab.session.replace(session))
    }

    fn lacks_room_for(&self, id: &DeviceId) -> bool {
        let numbers = self.stored_numbers(&id.user);
        !numbers.contains(&id.device) && numbers.len() >= usize::from(self.rules.devices_max)
    }

    fn replace_tab(&mut self, id: &DeviceId) -> Option<ModelSession> {
        let mut tabs = self.tabs_of(&id.user);
        tabs.retain(|tab| tab == id || self.lacks_room_for(id));
        let ended = tabs.iter().filter(|tab| self.device(tab).session.is_none());
        let oldest = ended.min_by_key(|tab| self.device(tab).tab_expiry_ms).or_else(|| {
            tabs.iter().min_by_key(|tab| self.device(tab).session.map(|it| it.epoch))
        })?;
        self.devices.remove(oldest)?.session
    }

    fn find_idle_device(&self, user: &Bytes) -> Option<u16> {
        let before_ms = self.now_ms.checked_sub(self.rules.device_idle_ms)?;
        let is_idle = |(id, device): &(&DeviceId, &ModelDevice)| {
            id.user == *user
                && id.device != PRIMARY_DEVICE
                && device.session.is_none()
                && device.last_seen_ms <= before_ms
        };
        let idle = self.devices.iter().filter(is_idle);
        idle.min_by_key(|(id, device)| (device.last_seen_ms, id.device)).map(|(id, _)| id.device)
    }

    pub(crate) fn release(&mut self, id: &DeviceId, epoch: u64) -> Option<ModelSession> {
        self.device(id).session.filter(|session| epoch == 0 || session.epoch == epoch)?;
        self.end_session(id)
    }

    /// Returns the ended session and the number of removed messages.
    pub(crate) fn unregister(&mut self, id: &DeviceId) -> (Option<ModelSession>, usize) {
        if id.device == PRIMARY_DEVICE {
            self.primary_logins.remove(&id.user);
            self.tabs_of(&id.user).iter().for_each(|tab| self.end_tab(tab));
        }
        let removed = self.devices.remove(id).unwrap_or_default();
        (removed.session, removed.mailbox.len())
    }

    /// Returns the number of removed messages and the ack floor. `None` if the epoch is fenced.
    pub(crate) fn ack(
        &mut self,
        id: &DeviceId,
        epoch: u64,
        up_to_seq: u64,
        seqs: &[u64],
    ) -> Option<(usize, u64)> {
        let session = self.device(id).session;
        if epoch != 0 && session.is_none_or(|session| session.epoch != epoch) {
            return None;
        }
        let device = self.devices.get_mut(id).filter(|device| device.tab_expiry_ms.is_none());
        let Some(device) = device else { return Some((0, 0)) };
        let before = device.mailbox.len();
        let tail = device.tail();
        device.mailbox.retain(|w| w.seq > up_to_seq && !seqs.contains(&w.seq));
        let floor = device.mailbox.first().map_or(tail, |first| first.seq - 1);
        let removed = before - device.mailbox.len();
        if device.is_tab && self.device(&primary_of(id)).session.is_none() {
            self.ack(&primary_of(id), 0, up_to_seq.min(tail), seqs);
        }
        Some((removed, floor))
    }

    /// Returns the number of removed messages and the bytes of their bodies.
    pub(crate) fn purge(&mut self, id: &DeviceId) -> (u64, u64) {
        self.forbid_resuming(id);
        if id.device == PRIMARY_DEVICE {
            self.tabs_of(&id.user).iter().for_each(|tab| _ = self.purge(tab));
        }
        let Some(device) = self.devices.get_mut(id) else { return (0, 0) };
        let removed = std::mem::take(&mut device.mailbox);
        (removed.len() as u64, removed.iter().map(|message| message.body.len() as u64).sum())
    }

    /// Ends the sessions with a connection id up to `up_to`. Returns how many were ended.
    pub(crate) fn sweep(&mut self, up_to: u64) -> u32 {
        let mut ids = Vec::from_iter(self.devices.keys().cloned());
        ids.retain(|id| self.device(id).session.is_some_and(|it| it.connection_id <= up_to));
        for id in &ids {
            self.end_session(id);
        }
        u32::try_from(ids.len()).expect("few devices")
    }

    fn remove_ended(&mut self) {
        self.devices.retain(|_, it| {
            let is_unresumable_tab = it.is_tab && it.tab_expiry_ms.is_none();
            it.session.is_some() || !(it.is_erased || is_unresumable_tab)
        });
    }

    fn is_revoked(&self, device: &DeviceId, token_issued_at_ms: u64) -> bool {
        let all = DeviceId { device: ALL_DEVICES, ..device.clone() };
        let covers = |(_, at_ms): &(u64, u64)| token_issued_at_ms <= *at_ms;
        [device, &all].iter().any(|device| self.revocations.get(device).is_some_and(covers))
    }

    fn is_user_token_revoked(&self, login: &ClaimWithToken) -> bool {
        self.operator_revocations.iter().any(|(id, (_, at_ms))| {
            id.user == login.claim.device.user && login.token_issued_at_ms <= *at_ms
        })
    }

    fn revocation_count(&self) -> usize {
        BTreeSet::from_iter(self.revocations.values().chain(self.operator_revocations.values()))
            .len()
    }

    /// Records a revocation, and returns the number of sessions that it revokes.
    fn revoke(&mut self, device: &DeviceId, position: u64, is_removal: bool) -> usize {
        for number in self.stored_numbers(&device.user) {
            self.remember_primary_login(&DeviceId::new(device.user.clone(), number));
        }
        let device = &self.login_of(device);
        let is_addressed = |id: &DeviceId| {
            id.user == device.user && [ALL_DEVICES, id.device].contains(&device.device)
        };
        self.revocations.retain(|id, _| !is_addressed(id));
        self.revocations.insert(device.clone(), (position, self.now_ms));
        let is_for_all = device.device == ALL_DEVICES;
        if is_for_all || !FormatFeature::UserTokens.is_in(self.format) {
            self.operator_revocations.retain(|id, _| !is_addressed(id));
        }
        // Formats before 9 keep no cause.
        if !is_for_all && (!is_removal || self.format < 9) {
            self.operator_revocations.insert(device.clone(), (position, self.now_ms));
        }
        if is_addressed(&primary_of(device)) {
            self.forbid_resuming(&primary_of(device));
        }
        let addressed = self.devices.iter().filter(|(id, _)| is_addressed(&self.login_of(id)));
        addressed.filter(|(_, device)| device.session.is_some()).count()
    }

    /// Returns how many messages and devices were removed, not counting the primary device.
    fn erase(&mut self, user: &Bytes, position: u64) -> (u64, u32) {
        let mut messages = 0;
        let mut devices = 0;
        self.revoke(&DeviceId { user: user.clone(), device: ALL_DEVICES }, position, false);
        self.primary_logins.remove(user);
        self.deadlines.retain(|(recipient, _), _| recipient != user);
        self.missed_deadlines.retain(|(recipient, _), _| recipient != user);
        for (id, device) in self.devices.iter_mut().filter(|(id, _)| id.user == *user) {
            messages += std::mem::take(&mut device.mailbox).len() as u64;
            device.is_erased = id.device != PRIMARY_DEVICE;
            devices += u32::from(device.is_erased);
        }
        self.remove_ended();
        (messages, devices)
    }

    /// The epochs of sessions whose login has since been revoked.
    fn revoked_epochs(&self) -> BTreeSet<u64> {
        let epoch = |(id, device): (&DeviceId, &ModelDevice)| {
            let epoch = device.session?.epoch;
            let all = DeviceId { device: ALL_DEVICES, ..id.clone() };
            let login = self.login_of(id);
            let mut revocations =
                [&login, &all].into_iter().filter_map(|id| self.revocations.get(id));
            let is_revoked = revocations.any(|(position, _)| epoch < *position);
            (is_revoked || self.long_revoked_epochs.contains(&epoch)).then_some(epoch)
        };
        self.devices.iter().filter_map(epoch).collect()
    }
}

fn primary_of(id: &DeviceId) -> DeviceId {
    DeviceId::new(id.user.clone(), PRIMARY_DEVICE)
}

/// Applies a command to the model and compares the reply of the shard. `position` is the position
/// of the command in the log.
pub(crate) fn check_reply(model: &mut ShardModel, position: u64, command: &Command, reply: &Reply) {
    let (reply, ended_tabs) = reply.split_ended_tabs();
    match (command, reply) {
        (_, Reply::Enqueued(reply)) if let Some(c) = command.message() => {
            let (status, stored) = match model.enqueue(c, position, reply) {
                ExpectedEnqueue::New(status, stored) => (status, stored),
                ExpectedEnqueue::Duplicate(stored) => (CommandStatus::Duplicate, stored),
            };
            assert_eq!((reply.status, reply.stored.to_vec()), (status, stored), "{c:?}");
            if let Command::EnqueueWithDeadline(with) = command
                && status == CommandStatus::Ok
            {
                let at_ms = model.now_ms + with.deadline.ack_within_ms;
                model.deadlines.insert((c.to_user.clone(), position), at_ms);
            }
        }
        (Command::Claim(c), Reply::Claimed(reply)) => check_claim(model, position, c, reply),
        (Command::ClaimWithUserToken(c) | Command::ClaimSharedWithUserToken(c), _)
            if model.is_user_token_revoked(c) =>
        {
            assert!(matches!(reply, Reply::Claimed(it) if it.status == CommandStatus::Fenced));
        }
        (Command::ResumeTab(c), _) if c.has_user_token && model.is_user_token_revoked(&c.login) => {
            assert!(matches!(reply, Reply::Claimed(it) if it.status == CommandStatus::Fenced));
        }
        (Command::ClaimWithToken(c) | Command::ClaimWithUserToken(c), Reply::Claimed(reply)) => {
            if model.is_revoked(&c.claim.device, c.token_issued_at_ms) {
                return assert_eq!(reply.status, CommandStatus::Fenced);
            }
            check_claim(model, position, &c.claim, reply);
        }
        (Command::ClaimShared(c) | Command::ClaimSharedWithUserToken(c), _) => {
            check_shared_claim(model, position, c, reply, ShardModel::claim_tab);
        }
        (Command::ResumeTab(c), _) => {
            check_shared_claim(model, position, &c.login, reply, ShardModel::resume_tab);
        }
        (Command::Revoke(c) | Command::RevokeRemovedDevice(c), Reply::Revoked(reply)) => {
            let is_removal = matches!(command, Command::RevokeRemovedDevice(_));
            assert_eq!(reply.sessions.len(), model.revoke(&c.device, position, is_removal));
            assert_eq!((reply.status, reply.revoked_at_ms), (CommandStatus::Ok, model.now_ms));
        }
        (Command::Erase(c), Reply::Erased(reply)) => {
            let (messages, devices) = model.erase(&c.user, position);
            assert_eq!((reply.status, reply.messages), (CommandStatus::Ok, messages));
            // The reply counts the primary device only if the device has a record.
            assert!((devices..=devices + 1).contains(&reply.devices), "{reply:?}");
        }
        (Command::Release(c), Reply::Released(reply)) => {
            let ended = model.release(&c.device, c.epoch);
            assert_eq!(reply.session.as_ref().map(to_model_session), ended);
            let is_fenced = ended.is_none() && c.epoch != 0;
            assert_eq!(reply.status == CommandStatus::Fenced, is_fenced);
        }
        (Command::Unregister(c), Reply::Unregistered(reply)) => {
            let (session, messages) = model.unregister(&c.device);
            assert_eq!(reply.session.as_ref().map(to_model_session), session);
            // Expired messages are counted until they are removed.
            assert!(reply.messages >= messages as u64);
        }
        (Command::Ack(c), Reply::Acked(reply)) => {
            let before = model.device(&c.device).mailbox;
            let expected = model.ack(&c.device, c.epoch, c.up_to_seq, &c.seqs);
            let after = model.device(&c.device).mailbox;
            for removed in before.iter().filter(|message| !after.contains(message)) {
                model.deadlines.remove(&(c.device.user.clone(), removed.seq));
            }
            let acked = (reply.status != CommandStatus::Fenced)
                .then_some((reply.removed as usize, reply.ack_floor));
            assert_eq!(acked, expected, "{c:?}");
        }
        (Command::Purge(c), Reply::Purged(reply)) => {
            assert_eq!((reply.messages, reply.bytes), model.purge(&c.device));
        }
        (Command::Sweep(c), Reply::Swept(reply)) => {
            assert_eq!(reply.sessions, model.sweep(c.up_to_incarnation));
            assert_eq!(reply.next_cursor, None);
        }
        (Command::SetRules(rules), Reply::Done(CommandStatus::Ok)) => model.rules = *rules,
        (Command::Init(c), Reply::Done(CommandStatus::Ok)) => model.generation = c.generation,
        (Command::RaiseFormat(c), Reply::Done(CommandStatus::Ok)) => {
            assert!(c.to >= model.format);
            let first = FormatFeature::UnusedPrimary.first_format();
            if (2..first).contains(&model.format) && c.to >= first {
                model.earlier_logins_expire_at_ms = model.now_ms + PRIMARY_LOGIN_LIFE_MS;
            }
            model.format = c.to;
        }
        (Command::RaiseFormat(c), Reply::Done(CommandStatus::Invalid)) => {
            assert!(c.to < model.format);
        }
        (Command::Tick, Reply::Done(CommandStatus::Ok)) => {}
        _ => panic!("unexpected reply {reply:?} to {command:?}"),
    }
    let ended_tabs = Vec::from_iter(ended_tabs.iter().map(to_model_session));
    assert_eq!(ended_tabs, std::mem::take(&mut model.ended_tabs), "{command:?}");
    let mut unused_primaries = std::mem::take(&mut model.unused_primaries);
    unused_primaries.retain(|user, _| model.has_other_device(user));
    model.unused_primaries = unused_primaries;
}

fn check_shared_claim(
    model: &mut ShardModel,
    epoch: u64,
    c: &ClaimWithToken,
    reply: &Reply,
    apply: impl FnOnce(
        &mut ShardModel,
        &DeviceId,
        ModelSession,
    ) -> Result<Option<ModelSession>, TabRefusal>,
) {
    let Claim { device, connection_id, .. } = c.claim.clone();
    if model.is_revoked(&primary_of(&device), c.token_issued_at_ms) {
        return assert!(matches!(reply, Reply::Claimed(it) if it.status == CommandStatus::Fenced));
    }
    let own = model.device(&device).session.filter(|it| it.connection_id == connection_id);
    if connection_id != 0 && own.is_some_and(|it| !model.revoked_epochs().contains(&it.epoch)) {
        return assert!(matches!(reply, Reply::Repeat(_)), "{reply:?}");
    }
    match (apply(model, &device, ModelSession { epoch, connection_id }), reply) {
        (Err(expected), Reply::TabRefused(refusal)) => assert_eq!(*refusal, expected),
        (Ok(replaced), Reply::Claimed(reply)) => {
            assert_eq!((reply.status, reply.epoch), (CommandStatus::Ok, epoch));
            assert_eq!(reply.replaced.as_ref().map(to_model_session), replaced);
            assert_eq!(reply.backlog, model.device(&device).mailbox.len() as u64);
        }
        (expected, _) => panic!("{reply:?} in place of {expected:?}"),
    }
}

fn check_claim(model: &mut ShardModel, position: u64, c: &Claim, reply: &ClaimReply) {
    let expected = model.claim(&c.device, position, c.connection_id, reply.backlog);
    let Some((replaced, evicted)) = expected else {
        return assert_eq!(reply.status, CommandStatus::Invalid);
    };
    let device = model.device(&c.device);
    assert_eq!((reply.status, reply.epoch), (CommandStatus::Ok, position));
    assert_eq!(reply.replaced.as_ref().map(to_model_session), replaced);
    assert_eq!(reply.evicted_device, evicted);
    assert_eq!((reply.tail, reply.backlog), (device.tail(), device.mailbox.len() as u64));
}

fn to_model_session(session: &Session) -> ModelSession {
    ModelSession { epoch: session.epoch, connection_id: session.connection_id }
}

/// Clamps `prev_seq` as a shard does, which stores the distance from `seq` in only 56 bits.
fn with_clamped_prev_seq(message: ModelMessage) -> ModelMessage {
    let prev_seq = match message.prev_seq {
        0 => 0,
        prev_seq => prev_seq.max(message.seq.saturating_sub((1 << 56) - 1)),
    };
    ModelMessage { prev_seq, ..message }
}

/// Compares devices, sessions and messages of some users with the model.
pub(crate) fn check_users(shard: &Shard, model: &ShardModel, users: &[&'static str]) {
    for user in users {
        let located = shard.locate(user.as_bytes());
        let name = Bytes::from_static(user.as_bytes());
        assert_eq!(located.devices.to_vec(), model.device_numbers(&name));
        let deadlines = model.deadlines.iter().filter(|((recipient, _), _)| *recipient == name);
        let deadlines = Vec::from_iter(deadlines.map(|((_, seq), at_ms)| (*seq, *at_ms)));
        assert_eq!(list_deadlines(shard, &name), deadlines);
        for number in model.stored_numbers(&name) {
            let id = DeviceId::new(*user, number);
            let expected = model.device(&id);
            let session = located.sessions.iter().find(|session| session.device == id);
            assert_eq!(session.map(to_model_session), expected.session, "{id:?}");
            let page = shard.fetch(&id, 0, 1_024, usize::MAX).expect("readable bodies");
            let found = page.messages.iter().map(|m| ModelMessage {
                seq: m.seq,
                prev_seq: m.prev_seq,
                message_id: m.message_id,
                body: m.body.clone(),
                is_receipt: m.kind == MessageKind::Receipt,
                enqueued_at_ms: m.enqueued_at_ms,
                expires_at_ms: m.expires_at_ms,
            });
            let mailbox = expected.mailbox.iter().cloned().map(with_clamped_prev_seq);
            assert_eq!(found.collect::<Vec<_>>(), mailbox.collect::<Vec<_>>(), "{id:?}");
            assert_eq!(page.tail, expected.tail());
            let stat = shard.stat(&id);
            let bytes: u64 = page.messages.iter().map(|m| m.body.len() as u64).sum();
            let messages = page.messages.len() as u64;
            assert_eq!((stat.messages, stat.bytes, stat.tail), (messages, bytes, page.tail));
        }
    }
}

/// The seqs and the times of a user's deadlines, ascending.
pub(crate) fn list_deadlines(shard: &Shard, user: &[u8]) -> Vec<(u64, u64)> {
    let prefix = ValueKey::new(user, DEADLINE_NAMESPACE.as_bytes(), b"").expect("a valid user");
    let values = shard.scan_values(&prefix, None, 1_024).values;
    let at_ms = |info: &switchboard_engine::ValueInfo| info.expires_at_log_time_ms().unwrap();
    let mut deadlines = Vec::from_iter(values.iter().map(|info| (info.version(), at_ms(info))));
    deadlines.sort_unstable();
    deadlines
}

/// The recipient and the seq of each notice of a deadline.
pub(crate) fn list_missed_deadlines(shard: &Shard) -> BTreeSet<(Bytes, u64)> {
    let page = shard.list_notices(DEADLINE_NAMESPACE.as_bytes(), Bound::Unbounded, 1_024);
    let mut missed = BTreeSet::new();
    for notice in page.into_iter().flat_map(|page| page.notices) {
        let name = notice.key();
        let (user, _, key) = name.parts();
        let seq = String::from_utf8_lossy(key).parse().expect("the key is a seq");
        assert!(missed.insert((Bytes::copy_from_slice(user), seq)));
    }
    missed
}

/// Compares the totals. This is a separate check, because it visits every bucket.
pub(crate) fn check_totals(shard: &Shard, model: &ShardModel) {
    let stats = shard.stats();
    assert_eq!(stats.sessions, model.session_count() as u64);
    // Expired messages are counted until they are removed.
    assert!(stats.messages >= model.message_count() as u64);
    let revoked = shard.revoked_sessions(0);
    let epochs: BTreeSet<u64> = revoked.sessions.iter().map(|session| session.epoch).collect();
    assert_eq!(epochs, model.revoked_epochs());
    assert_eq!(shard.revoked_sessions(revoked.settled).sessions, revoked.sessions);
    assert_eq!(shard.revocation_count(), model.revocation_count());
    assert_eq!(list_missed_deadlines(shard), model.missed_deadlines.keys().cloned().collect());
}
