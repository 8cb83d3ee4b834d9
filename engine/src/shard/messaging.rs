//! Reads of the messenger's state: sessions, logins, keys, mailboxes, access lists and reports.

use std::collections::BTreeSet;

use bytes::Bytes;
use siphasher::sip128::SipHasher24;

use super::Shard;
use crate::{
    command::{
        AccessPolicy, Claim, ClaimReply, CommandStatus, DeviceId, MarkId, Session, ShardRange,
    },
    state::{
        AccessMarks, AccessStatus, CompactUserPresence, DeviceSessions, MailboxStat,
        PublishedKeyStatus, RevokedSessions, SenderAccess, SessionRecord, StoredReport,
        UserPresence,
    },
};

impl Shard {
    /// Returns the sessions that still exist although their login tokens have been revoked. `after`
    /// is 0, or the value of `settled` from an earlier result. The caller closes the connections
    /// and releases the sessions.
    #[must_use]
    pub fn revoked_sessions(&self, after: u64) -> RevokedSessions {
        self.state().logins().revoked_sessions(after)
    }

    /// Whether this device, or its whole user, was revoked since the Unix time `issued_at_ms`.
    #[must_use]
    pub fn is_revoked(&self, device: &DeviceId, issued_at_ms: u64) -> bool {
        self.state().logins().is_revoked(device, issued_at_ms)
    }

    /// Number of revocations of the last 30 days.
    #[must_use]
    pub fn revocation_count(&self) -> usize {
        self.state().revocation_count()
    }

    /// Number of remembered revocations of one user's logins.
    #[must_use]
    pub fn revocation_count_of(&self, user: &Bytes) -> usize {
        self.state().revocation_count_of(user)
    }

    /// How many of these revocations users have caused by removing their own devices. Before format 10,
    /// every revocation counts.
    #[must_use]
    pub fn removal_count(&self) -> usize {
        self.state().logins().removal_count()
    }

    /// Like [`Self::removal_count`], for one user.
    #[must_use]
    pub fn removal_count_of(&self, user: &[u8]) -> usize {
        self.state().logins().removal_count_of(user)
    }

    /// The sessions and devices of a user. Includes the sessions of ended gateway incarnations.
    #[must_use]
    pub fn locate(&self, user: &[u8]) -> UserPresence {
        let found = self.session_index.read(|index| {
            let mut devices = DeviceSessions::new();
            index.devices(index.key(user), &mut devices).ok()?;
            Some(devices)
        });
        match found.flatten() {
            Some(devices) => UserPresence::new(user, &devices),
            None => self.state().sessions().locate(user),
        }
    }

    /// Calls `on_located` with the sessions and devices of each user, in order. Faster than one call
    /// per user.
    pub fn locate_each(&self, users: &[&[u8]], on_located: impl FnMut(CompactUserPresence)) {
        self.state().sessions().locate_each(users, on_located);
    }

    /// Like [`Self::locate_each`], but allocates nothing for users with up to two devices.
    pub fn locate_devices(&self, users: &[&[u8]], mut on_located: impl FnMut(DeviceSessions)) {
        self.budget.note_reads(users.len());
        self.state
            .load()
            .sessions()
            .locate_devices(users, |_, devices| on_located(std::mem::take(devices)));
    }

    /// Like [`Self::locate_devices`], but lends one buffer for all users, with any number of devices.
    pub fn locate_borrowed(
        &self,
        users: &[&[u8]],
        mut on_located: impl FnMut(&mut DeviceSessions),
    ) {
        self.budget.note_reads(users.len());
        self.state.load().sessions().locate_devices(users, |_, devices| on_located(devices));
    }

    /// The session of a device, even if the incarnation of its gateway has ended.
    #[must_use]
    #[inline]
    pub fn session(&self, user: &[u8], device: u16) -> Option<SessionRecord> {
        match self.session_index.read(|index| index.session(index.key(user), device)) {
            Some(Ok(session)) => session,
            _ => self.state().sessions().session_locked(user, device),
        }
    }

    /// Like [`Self::session`], but for the primary device also the sessions of its tabs.
    #[must_use]
    pub fn sessions_for(&self, device: &DeviceId) -> Vec<Session> {
        self.state().sessions().sessions_for(device).into_vec()
    }

    /// The push token of a device. `None` if the device has not registered a token or does not want
    /// to be woken up.
    #[must_use]
    pub fn push_token(&self, device: &DeviceId) -> Option<Bytes> {
        self.state().sessions().push_token(device)
    }

    /// The version and content of a user's signed device list; `None` if there is none.
    #[must_use]
    pub fn device_list(&self, user: &[u8]) -> Option<(u64, Bytes)> {
        self.state().device_keys().device_list(user)
    }

    /// The devices that [`SetListedDevices`](crate::command::SetListedDevices) has named for the user's
    /// current list.
    #[must_use]
    pub fn listed_devices(&self, user: &[u8]) -> Option<Vec<u16>> {
        self.state().device_keys().listed_devices(user)
    }

    /// The listed devices that were revoked and unregistered after the list was signed.
    #[must_use]
    pub fn removed_devices(&self, user: &[u8]) -> Vec<u16> {
        let state = self.state();
        state.device_keys().removed_devices(user, &state.logins())
    }

    /// `None` if the device has published no keys.
    #[must_use]
    pub fn mailbox_history(&self, device: &DeviceId) -> Option<crate::state::MailboxHistory> {
        self.login_status(device).history
    }

    /// How many one-time keys a device has left, and the version of the user's device list.
    #[must_use]
    pub fn key_status(&self, device: &DeviceId) -> PublishedKeyStatus {
        self.login_status(device).keys
    }

    /// Loads users into the processor's cache, so that the misses of the following reads overlap.
    pub fn prefetch_users(&self, users: &[&[u8]]) {
        self.state.load().sessions().prefetch_names(users);
    }

    /// [`Self::key_status`] and [`Self::mailbox_history`] in one look-up.
    #[must_use]
    pub fn login_status(&self, device: &DeviceId) -> crate::state::LoginStatus {
        self.state.load().device_keys().login_status(device)
    }

    /// The number and size of the messages in a device's mailbox.
    #[must_use]
    pub fn stat(&self, device: &DeviceId) -> MailboxStat {
        self.stat_at(device, 0)
    }

    /// Like [`Self::stat`], without the messages that have expired by the log time `now_ms`.
    #[must_use]
    pub fn stat_at(&self, device: &DeviceId, now_ms: u64) -> MailboxStat {
        self.state().mailboxes().stat(device, now_ms)
    }

    /// The lowest seq above `seq` that waits in a device's mailbox.
    #[must_use]
    pub fn find_seq_after(&self, device: &DeviceId, seq: u64) -> Option<u64> {
        self.state().mailboxes().find_seq_after(device, seq)
    }

    /// True if a message of `device` expires after the last entry, and not after `now_ms`.
    pub(crate) fn has_newly_expired_message(&self, device: &DeviceId, now_ms: u64) -> bool {
        self.state.load().mailboxes().has_newly_expired_message(device, now_ms)
    }

    /// Up to `count` mailboxes with the most messages, the deepest first. May read every user, so
    /// call it on a thread that may block. It locks one bucket of users at a time.
    #[must_use]
    pub fn deepest_mailboxes(&self, count: usize) -> Vec<(DeviceId, MailboxStat)> {
        self.state().mailboxes().deepest_mailboxes(count)
    }

    /// The time at which the device was last connected or disconnected, Unix milliseconds. 0 if the
    /// time is unknown, because the device has no record. A primary device has a record only while
    /// it has a session, a push token, messages or public keys.
    #[must_use]
    pub fn last_seen_ms(&self, device: &DeviceId) -> u64 {
        self.state().sessions().last_seen_ms(device)
    }

    /// The time by which all content messages in a device's mailbox have expired, in Unix
    /// milliseconds; 0 if the mailbox has no content message.
    #[must_use]
    pub fn content_expires_at_ms(&self, device: &DeviceId) -> u64 {
        self.state().mailboxes().content_expires_at_ms(device)
    }

    /// The reply to a claim whose connection has the device's session already. `None` if the claim
    /// would change something, or if the session was revoked.
    #[must_use]
    pub fn answer_repeated_claim(&self, claim: &Claim) -> Option<ClaimReply> {
        self.state().answer_repeated_claim(claim)
    }

    /// The reply to a claim that `apply` would not run, because it was repeated or cancelled.
    #[must_use]
    pub fn answer_marked_claim(&self, claim: &Claim) -> Option<crate::command::Reply> {
        self.state().answer_marked_claim(claim)
    }

    /// The Unix time in milliseconds at which the client has made the claim of `session`.
    #[must_use]
    pub fn claim_time_ms(&self, device: &DeviceId, session: &SessionRecord) -> u64 {
        self.state().claim_time_ms(device, session)
    }

    /// The status with which a marked call has ended. `None` if the id has no mark.
    #[must_use]
    pub fn marked_status(&self, id: MarkId) -> Option<CommandStatus> {
        self.state().find_mark(id).map(|mark| mark.status)
    }

    /// When the last message of a mailbox was stored, in Unix milliseconds; 0 if it is empty.
    #[must_use]
    pub fn newest_message_at_ms(&self, device: &DeviceId) -> u64 {
        self.state().mailboxes().newest_message_at_ms(device)
    }

    /// The gateway id and the incarnation of all sessions. The time does not grow with their number.
    #[must_use]
    pub fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        self.state().sessions().session_gateways()
    }

    /// Visits the users from `cursor` on, until it has found `count_min` sessions of `gateways`.
    /// Returns these sessions, and the next cursor unless all users were visited.
    #[must_use]
    pub fn find_sessions(
        &self,
        gateways: &BTreeSet<(u32, u64)>,
        cursor: usize,
        count_min: usize,
    ) -> (Vec<Session>, Option<usize>) {
        self.state().sessions().find_sessions(gateways, cursor, count_min)
    }

    pub(crate) fn has_used_device(&self, user: &[u8]) -> bool {
        self.state().sessions().has_used_device(user, self.log_time_ms())
    }

    pub(crate) fn list_users_of_bucket(&self, bucket: usize) -> Vec<Bytes> {
        self.state().sessions().list_users_of_bucket(bucket)
    }

    /// How `user` treats a message of `sender`. `default` applies if the user has no policy.
    #[must_use]
    pub fn sender_access(&self, user: &[u8], sender: &[u8], default: AccessPolicy) -> SenderAccess {
        self.state.load().read_access(|table| table.sender_access(user, sender, Some(default)))
    }

    /// Whether `user` has muted `sender`.
    #[must_use]
    pub fn is_muted(&self, user: &[u8], sender: &[u8]) -> bool {
        self.state.load().read_access(|table| table.is_muted(user, sender))
    }

    /// The user's settings, and the debts that remain at `now_ms`.
    #[must_use]
    pub fn access_status(&self, user: &[u8], now_ms: u64) -> AccessStatus {
        self.state.load().read_access(|table| table.status(user, now_ms))
    }

    /// Up to `max` entries of the user's list whose names sort after `after`, ascending.
    #[must_use]
    pub fn access_list(&self, user: &[u8], after: &[u8], max: usize) -> Vec<(Bytes, AccessMarks)> {
        self.state().read_access(|table| table.entries(user, after, max))
    }

    /// Up to `max` reports whose reporter and id sort after `after`, ascending.
    #[must_use]
    pub fn reports(&self, after: (Bytes, [u8; 16]), max: usize) -> Vec<StoredReport> {
        self.reports_in(self.range(), after, max)
    }

    /// Like [`Self::reports`], for the reporters in `range`.
    #[must_use]
    pub fn reports_in(
        &self,
        range: ShardRange,
        after: (Bytes, [u8; 16]),
        max: usize,
    ) -> Vec<StoredReport> {
        self.state().read_access(|table| table.reports(range, after, max))
    }

    /// Number of reports that wait for the back end.
    #[must_use]
    pub fn report_count(&self) -> usize {
        self.state().read_access(|table| table.report_count())
    }

    /// A secret for the tags of messages. It is the same on all replicas and in backups, and never
    /// changes.
    #[must_use]
    pub fn franking_secret(&self) -> [u8; 16] {
        SipHasher24::new_with_key(&self.state().header().dedup_key).hash(b"franking").as_bytes()
    }
}
