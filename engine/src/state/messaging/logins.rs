//! Decides which logins are valid. `Revoke` invalidates login tokens, `Erase` removes a user, and
//! `ClaimWithToken` is refused if its token was revoked.
//!
//! A *user token* names no device, so a revoked device could use it under another number. Therefore an
//! operator's revocation of any device covers it. A user's own removal of a device does not, because
//! removals are routine, and each would make all other devices fetch a new token.
//!
//! Sessions that were claimed before a revocation stay until they are released. So even a new shard
//! leader can tell which gateways must close these connections. From format 10 on, each of them has a
//! flag. In earlier formats the leader finds them through the table of revocations, which is limited.

use parking_lot::RwLock;
use smallvec::SmallVec;

use super::{
    access::AccessTable,
    mailboxes::ShardMailboxes,
    primary_logins::PrimaryLogins,
    revocations::{Revocation, RevocationCause, Revocations},
    sessions::ShardSessions,
    tabs,
    user_map::{DeviceWriter, UserMap, UserView},
};
use crate::{
    command::{
        ALL_DEVICES, Claim, ClaimReply, ClaimWithToken, CommandStatus, DeviceId, Erase, EraseReply,
        PRIMARY_DEVICE, Reply, ResumeTab, Revoke, RevokeReply, Session, ShardRange,
    },
    format::{
        FORMAT_USER_TOKENS,
        replayed::{FORMAT_LASTING_REVOCATIONS, FORMAT_UNLIMITED_REVOCATIONS},
    },
    limits::{EXPIRED_REVOCATIONS_PER_ENTRY, REVOCATIONS_MAX},
    state::{ApplyContext, GroupHeader, values::ValueState},
};

/// The result of [`Shard::revoked_sessions`](crate::shard::Shard::revoked_sessions).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevokedSessions {
    /// The revoked sessions, which the caller must close and release.
    pub sessions: Vec<Session>,
    /// All sessions revoked up to this position are released. Pass it as `after` in the next call.
    pub settled: u64,
}

/// The devices that could have held a login token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum TokenScope {
    /// Only the device that logs in.
    Device,
    /// Any device of the user.
    User,
}

/// The part of a shard's state that decides whether a login is valid.
pub(crate) struct ShardLogins<'a> {
    pub(in crate::state) header: &'a RwLock<GroupHeader>,
    pub(in crate::state) users: &'a UserMap,
    pub(in crate::state) primary_logins: &'a RwLock<PrimaryLogins>,
    pub(in crate::state) revocations: &'a RwLock<Revocations>,
    pub(in crate::state) access: &'a RwLock<AccessTable>,
}

impl ShardLogins<'_> {
    fn sessions(&self) -> ShardSessions<'_> {
        ShardSessions { users: self.users, primary_logins: self.primary_logins }
    }

    pub(in crate::state) fn claim_with_token(
        &self,
        context: &ApplyContext,
        command: &ClaimWithToken,
        scope: TokenScope,
    ) -> ClaimReply {
        let ClaimWithToken { claim, token_issued_at_ms } = command;
        if self.refuses_token(&claim.device, *token_issued_at_ms, scope) {
            return ClaimReply::refused(CommandStatus::Fenced);
        }
        self.sessions().claim(context, claim)
    }

    /// Answers `ClaimShared`.
    #[inline(never)]
    pub(in crate::state) fn claim_tab(
        &self,
        context: &ApplyContext,
        command: &ClaimWithToken,
        scope: TokenScope,
        mailboxes: &ShardMailboxes<'_>,
    ) -> Reply {
        self.answer_refused_or_repeated_tab(command, scope, mailboxes).unwrap_or_else(|| {
            let claimed = self.sessions().claim_tab(context, &command.claim);
            claimed.map_or_else(Reply::TabRefused, Reply::Claimed)
        })
    }

    #[inline(never)]
    pub(in crate::state) fn resume_tab(
        &self,
        context: &ApplyContext,
        command: &ResumeTab,
        mailboxes: &ShardMailboxes<'_>,
    ) -> Reply {
        let scope = if command.has_user_token { TokenScope::User } else { TokenScope::Device };
        self.answer_refused_or_repeated_tab(&command.login, scope, mailboxes).unwrap_or_else(|| {
            let resumed = self.sessions().resume_tab(context, &command.login.claim);
            resumed.map_or_else(Reply::TabRefused, Reply::Claimed)
        })
    }

    /// The reply to a tab's claim whose token is revoked, or which has its session already.
    fn answer_refused_or_repeated_tab(
        &self,
        login: &ClaimWithToken,
        scope: TokenScope,
        mailboxes: &ShardMailboxes<'_>,
    ) -> Option<Reply> {
        let ClaimWithToken { claim, token_issued_at_ms } = login;
        let primary = DeviceId::new(claim.device.user.clone(), PRIMARY_DEVICE);
        if *token_issued_at_ms > 0 && self.refuses_token(&primary, *token_issued_at_ms, scope) {
            return Some(Reply::Claimed(ClaimReply::refused(CommandStatus::Fenced)));
        }
        if claim.connection_id == 0 {
            return None;
        }
        // Otherwise a repeat would find its number taken, and the gateway would open a second tab.
        let first = self.answer_repeated_claim(claim, mailboxes)?;
        Some(Reply::Repeat(Box::new(Reply::Claimed(first))))
    }

    pub(crate) fn answer_repeated_claim(
        &self,
        claim: &Claim,
        mailboxes: &ShardMailboxes<'_>,
    ) -> Option<ClaimReply> {
        let device = &claim.device;
        let (session, login_number) = self.users.read(&device.user, |user| {
            let known = user.device(device.device)?;
            // Tabs share one push token, so another tab may have changed it since this claim.
            let keeps_token = claim.push_token.is_empty()
                || known.is_tab()
                || known.push_token() == Some(&claim.push_token);
            let is_usable = keeps_token && !known.is_revoked();
            if is_usable { Some((known.session()?, known.login_number())) } else { None }
        })?;
        let login = DeviceId::new(device.user.clone(), login_number);
        let is_same_connection = session.connection_id == claim.connection_id
            && session.gateway_id == claim.gateway_id
            && session.incarnation == claim.incarnation;
        if !is_same_connection || self.revocations.read().has_revoked_after(&login, session.epoch) {
            return None;
        }
        let mailbox = mailboxes.stat(device, 0);
        Some(ClaimReply {
            epoch: session.epoch,
            connected_at_ms: session.connected_at_ms,
            tail: mailbox.tail,
            backlog: mailbox.messages,
            ..ClaimReply::refused(CommandStatus::Ok)
        })
    }

    #[inline(never)]
    pub(in crate::state) fn revoke(
        &self,
        context: &ApplyContext,
        command: &Revoke,
        cause: RevocationCause,
    ) -> RevokeReply {
        let has_causes = context.has_format(FORMAT_LASTING_REVOCATIONS);
        let cause = if has_causes { cause } else { RevocationCause::Erasure };
        let device = self.sessions().find_login_device(&command.device, context.now_ms);
        self.sessions().remember_primary_login_of(context, &device.user);
        let Some(sessions) = self.add_revocation(context, &device, cause) else {
            return RevokeReply::refused(CommandStatus::Overloaded);
        };
        RevokeReply { status: CommandStatus::Ok, revoked_at_ms: context.unix_ms, sessions }
    }

    #[inline(never)]
    pub(in crate::state) fn erase(
        &self,
        context: &ApplyContext,
        command: &Erase,
        values: &ValueState,
    ) -> EraseReply {
        let user = DeviceId { user: command.user.clone(), device: ALL_DEVICES };
        let Some(sessions) = self.add_revocation(context, &user, RevocationCause::Erasure) else {
            return EraseReply::refused(CommandStatus::Overloaded);
        };
        self.access.write().erase(&command.user);
        self.primary_logins.write().forget(&command.user);
        values.table.lock().erase_user(&command.user, context.now_ms);
        self.users.write(&command.user, |user| {
            let mut reply = EraseReply { sessions, ..EraseReply::refused(CommandStatus::Ok) };
            user.for_each_device(|device| {
                context.drop_expired(device);
                reply.devices += 1;
                reply.messages += device.view().mailbox().usage().messages;
                erase_device(device);
            });
            reply
        })
    }

    fn refuses_token(&self, device: &DeviceId, issued_at_ms: u64, scope: TokenScope) -> bool {
        self.is_revoked(device, issued_at_ms)
            || (scope == TokenScope::User && self.is_user_token_revoked(&device.user, issued_at_ms))
    }

    /// Whether a revocation covers what was issued to a device at the Unix time `issued_at_ms`.
    pub(crate) fn is_revoked(&self, device: &DeviceId, issued_at_ms: u64) -> bool {
        // Read the recent revocations first, because they move from there to the access table.
        let is_issued_by = |revoked_at_ms| self.may_precede(issued_at_ms, revoked_at_ms);
        let is_recently_revoked = self.revocations.read().covers(device, is_issued_by);
        is_recently_revoked || self.access.read().has_old_revocation(device, issued_at_ms)
    }

    /// Whether an operator has revoked any device of the user since the Unix time `issued_at_ms`.
    fn is_user_token_revoked(&self, user: &[u8], issued_at_ms: u64) -> bool {
        let is_issued_by = |revoked_at_ms| self.may_precede(issued_at_ms, revoked_at_ms);
        let is_recently_revoked = self.revocations.read().covers_user_token(user, is_issued_by);
        is_recently_revoked || self.access.read().has_old_user_token_revocation(user, issued_at_ms)
    }

    /// Compares a Unix time with the log time of a revocation.
    fn may_precede(&self, issued_at_ms: u64, revoked_at_ms: u64) -> bool {
        let header = self.header.read();
        header.calendar.may_precede(issued_at_ms, revoked_at_ms, header.log_time_ms)
    }

    /// Returns the revoked sessions. `None` if the table of an earlier format is full.
    fn add_revocation(
        &self,
        context: &ApplyContext,
        device: &DeviceId,
        cause: RevocationCause,
    ) -> Option<SmallVec<[Session; 1]>> {
        let position = context.position.get();
        let revocation = Revocation {
            position,
            at_ms: context.now_ms,
            user: device.user[..].into(),
            device: device.device,
            cause,
        };
        let is_unlimited = context.has_format(FORMAT_UNLIMITED_REVOCATIONS);
        let len_max = if is_unlimited { usize::MAX } else { REVOCATIONS_MAX };
        if context.has_format(FORMAT_USER_TOKENS) && revocation.is_removal_of_one_device() {
            self.revocations.write().insert_removal(revocation);
        } else if !self.revocations.write().insert(revocation, len_max) {
            return None;
        }
        let sessions = self.sessions_claimed_before(device, position);
        if is_unlimited {
            self.mark_as_revoked(&sessions);
        }
        if [ALL_DEVICES, PRIMARY_DEVICE].contains(&device.device) {
            self.users.write(&device.user, |user| {
                tabs::forbid_resuming_for(user, context, PRIMARY_DEVICE);
            });
        }
        Some(sessions)
    }

    fn mark_as_revoked(&self, sessions: &[Session]) {
        for Session { device, .. } in sessions {
            self.users.write(&device.user, |user| {
                if let Some(mut device) = user.device(device.device) {
                    device.mark_as_revoked();
                }
            });
        }
    }

    /// Marks the sessions that an earlier format has revoked, when the shard rises to format 10.
    pub(in crate::state) fn mark_earlier_revoked_sessions(&self) {
        self.mark_as_revoked(&self.search_revoked_sessions(0).sessions);
    }

    /// Removes expired revocations from the table of recent ones, and keeps their dates in the access
    /// table. `own` is the range of the shard.
    pub(in crate::state) fn retire_revocations(&self, now_ms: u64, format: u8, own: ShardRange) {
        if !self.revocations.read().has_more_expired(0, now_ms) {
            return;
        }
        let keeps_dates = u32::from(format) >= FORMAT_LASTING_REVOCATIONS;
        let is_unlimited = u32::from(format) >= FORMAT_UNLIMITED_REVOCATIONS;
        let has_user_tokens = u32::from(format) >= FORMAT_USER_TOKENS;
        let count_max = if is_unlimited { EXPIRED_REVOCATIONS_PER_ENTRY } else { usize::MAX };
        let calendar = self.header.read().calendar.clone();
        // The lock stays held, so that a reader finds each revocation in one of the two tables.
        let mut table = self.revocations.write();
        for revocation in std::iter::from_fn(|| table.pop_expired(now_ms)).take(count_max) {
            if keeps_dates && self.stays_with_user(&revocation, own) {
                let date_ms = calendar.final_unix_ms(revocation.at_ms);
                let device = revocation.device_id();
                let covers_user_tokens = has_user_tokens && revocation.covers_user_tokens();
                self.access.write().add_old_revocation(&device, date_ms, covers_user_tokens);
            }
        }
    }

    /// False if keeping the revocation could keep the name of an erased user.
    fn stays_with_user(&self, revocation: &Revocation, own: ShardRange) -> bool {
        // During a split, the trim may already have passed a user of the other half.
        if !own.contains(&revocation.user) {
            return false;
        }
        let may_be_erasure =
            revocation.cause == RevocationCause::Erasure && revocation.device == ALL_DEVICES;
        if !may_be_erasure {
            return true;
        }
        self.users.read(&revocation.user, |user| is_in_use(user, revocation))
    }

    /// The number of recent revocations that users have caused by removing their devices. Earlier
    /// formats do not tell these apart, so there every revocation counts.
    pub(crate) fn removal_count(&self) -> usize {
        let knows_removals = self.is_unlimited();
        let table = self.revocations.read();
        if knows_removals { table.removal_count() } else { table.len() }
    }

    /// Like [`Self::removal_count`], for one user.
    pub(crate) fn removal_count_of(&self, user: &[u8]) -> usize {
        let knows_removals = self.is_unlimited();
        let counts = |it: &&Revocation| !knows_removals || it.cause == RevocationCause::Removal;
        self.revocations.read().of_user(user).filter(counts).count()
    }

    fn is_unlimited(&self) -> bool {
        u32::from(self.header.read().format) >= FORMAT_UNLIMITED_REVOCATIONS
    }

    /// Returns the sessions claimed before a position, for one device or for all of a user's
    /// devices.
    pub(in crate::state) fn sessions_claimed_before(
        &self,
        device: &DeviceId,
        position: u64,
    ) -> SmallVec<[Session; 1]> {
        let mut sessions = self.sessions().sessions_for(device);
        sessions.retain(|session| session.epoch < position);
        sessions
    }

    pub(crate) fn revoked_sessions(&self, after: u64) -> RevokedSessions {
        if !self.is_unlimited() {
            return self.search_revoked_sessions(after);
        }
        let last_position = self.header.read().last_position();
        let sessions = self.users.revoked_sessions();
        let settled = if sessions.is_empty() { last_position } else { after };
        RevokedSessions { sessions, settled }
    }

    /// Looks up the user of each revocation after a position. Only earlier formats need that.
    fn search_revoked_sessions(&self, after: u64) -> RevokedSessions {
        // Copy the revocations, because holding their lock during the look-ups would block `Revoke`
        // and `Erase`.
        let revocations: Vec<(u64, DeviceId)> = {
            let revocations = self.revocations.read();
            revocations.newer_than(after).map(|it| (it.position, it.device_id())).collect()
        };
        let mut found = RevokedSessions { sessions: Vec::new(), settled: after };
        for (position, device) in revocations {
            found.sessions.extend(self.sessions_claimed_before(&device, position));
            if found.sessions.is_empty() {
                found.settled = position;
            }
        }
        found
    }
}

/// True if the user has something that an erasure at the time of `revocation` would have removed.
/// Messages do not count, because anybody can write to an erased user.
fn is_in_use(user: UserView<'_>, revocation: &Revocation) -> bool {
    user.devices().any(|device| {
        let is_registered = device.number() != PRIMARY_DEVICE && !device.is_erased();
        let has_new_session = device.session().is_some_and(|it| it.epoch > revocation.position);
        is_registered || has_new_session || device.has_keys() || device.has_push_token()
    })
}

/// Removes everything but the session. The device is removed when the session ends.
fn erase_device(device: &mut DeviceWriter<'_, '_>) {
    device.clear_mailbox();
    device.set_push_token(None);
    device.set_keys(None);
    device.set_erased(device.view().number() != PRIMARY_DEVICE);
}
