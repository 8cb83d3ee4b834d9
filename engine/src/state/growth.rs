//! Decides which commands may enter the log while memory is short. Leaders and embedded stores ask before
//! they commit, so `apply` never depends on free memory.
//!
//! ```text
//!   0 ───────────── limit ───────────────────────┬───────────────────┬──────────────────
//!     `Ample`             `Reserve`              │ `LastReserve`     │ `Full`
//!     everything          read receipts,         │ blocks, erasures, │ the drain, and what
//!                         returning logins       │ revocations       │ needs no more memory
//! ```
//! Each level also admits what stands to its right. A write of values carries its limit in the log
//! instead, because only `apply` knows whether it needs more memory.
//!
//! A *delivered* receipt belongs to the drain: its message is removed only after it. It needs no limit of its
//! own, because it replaces a message that was admitted. It needs the reserve only in an exhausted process.

use super::{
    ReplicatedState,
    messaging::{dedup::MessageIdHash, user_map::UserView},
    repeats::MarkNeed,
};
use crate::{
    command::{
        AccessChange, AccessCommand, AccessMark, Claim, Command, DeviceId, Enqueue, MessageKind,
        PRIMARY_DEVICE,
    },
    limits::{LAST_RESERVE_DIVISOR, MARKS_DIVISOR, RESERVE_DIVISOR, SMALL_RESERVE_DIVISOR},
};

/// How full the memory is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryLevel {
    /// The state is below its limit.
    #[default]
    Ample,
    /// The state has reached its limit.
    Reserve,
    /// Most of the reserve is used up.
    LastReserve,
    /// All of the reserve is used up.
    Full,
}

/// The levels by which a shard admits commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLevels {
    /// Of all that is stored.
    pub state: MemoryLevel,
    /// Of the marks. They have a budget, so that a flood of calls cannot stop messages and logins.
    pub marks: MemoryLevel,
    /// See [`MemorySample::is_exhausted`](crate::os::MemorySample::is_exhausted).
    pub is_exhausted: bool,
}

impl MemoryLevels {
    /// The bytes are those of a whole node or embedded store. `limit_bytes` is its limit for all that is stored.
    #[must_use]
    pub fn new(state: MemoryLevel, mark_bytes: u64, limit_bytes: u64) -> Self {
        // The reserve of the marks is as large as their budget. Its second half is the last reserve.
        let half_budget_bytes = (limit_bytes / MARKS_DIVISOR / 2).max(1);
        let marks = match mark_bytes / half_budget_bytes {
            0 | 1 => MemoryLevel::Ample,
            2 => MemoryLevel::Reserve,
            3 => MemoryLevel::LastReserve,
            _ => MemoryLevel::Full,
        };
        Self { state, marks, is_exhausted: false }
    }

    /// True if every command is admitted.
    #[must_use]
    pub fn is_ample(self) -> bool {
        self == Self::default()
    }
}

/// Finds the level of one node or embedded store.
///
/// The state can lie far beyond its limit: after an upgrade, in a smaller container, or if other things take
/// the memory. Logins and revocations must work there too. So a small reserve begins where such a state is
/// found. A state that has only used up its reserve gets no further one.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryGauge {
    /// The small reserve begins here. It falls with the state. `None` while memory is ample.
    small_reserve_from_bytes: Option<u64>,
    /// The least that the records have taken since the last reserve began.
    last_reserve_from_bytes: Option<u64>,
    may_have_jumped: bool,
}

impl MemoryGauge {
    /// Notes that the state may have grown without the consent of this gauge, as in a replica that has
    /// caught up or is new.
    pub fn note_possible_jump(&mut self) {
        self.may_have_jumped = true;
    }

    /// `record_bytes` is the part of `used_bytes` that [`StateMemory::record_bytes`] counts. Only that
    /// part uses up the last reserve, so receipts cannot take it away.
    ///
    /// [`StateMemory::record_bytes`]: super::StateMemory::record_bytes
    pub fn measure(
        &mut self,
        used_bytes: u64,
        record_bytes: u64,
        limit_bytes: u64,
        is_exhausted: bool,
    ) -> MemoryLevel {
        if used_bytes < limit_bytes && !is_exhausted {
            *self = Self::default();
            return MemoryLevel::Ample;
        }
        let is_first = self.small_reserve_from_bytes.is_none();
        let may_have_jumped = std::mem::take(&mut self.may_have_jumped) || is_first;
        let small_bytes = limit_bytes / SMALL_RESERVE_DIVISOR;
        let last_bytes = limit_bytes / LAST_RESERVE_DIVISOR;
        let usual_end_bytes =
            if is_exhausted { 0 } else { limit_bytes + limit_bytes / RESERVE_DIVISOR };
        let find_end = |from_bytes: u64| usual_end_bytes.max(from_bytes + small_bytes);

        let mut from_bytes = self.small_reserve_from_bytes.unwrap_or(limit_bytes).min(used_bytes);
        if may_have_jumped && used_bytes > find_end(from_bytes) + small_bytes {
            from_bytes = used_bytes;
        }
        self.small_reserve_from_bytes = Some(from_bytes);
        let end_bytes = find_end(from_bytes);
        if used_bytes + last_bytes < end_bytes {
            self.last_reserve_from_bytes = None;
            return MemoryLevel::Reserve;
        }

        let mut from_bytes = self.last_reserve_from_bytes.unwrap_or(u64::MAX).min(record_bytes);
        if may_have_jumped && record_bytes > from_bytes + last_bytes + small_bytes {
            from_bytes = record_bytes;
        }
        self.last_reserve_from_bytes = Some(from_bytes);
        if used_bytes >= end_bytes && record_bytes >= from_bytes + last_bytes {
            MemoryLevel::Full
        } else {
            MemoryLevel::LastReserve
        }
    }
}

impl ReplicatedState {
    pub(crate) fn admits(&self, command: &Command, levels: MemoryLevels) -> bool {
        if !levels.is_exhausted && command.message().is_some_and(Enqueue::is_delivery_receipt) {
            return true;
        }
        // Removing a rule frees far more than its mark takes.
        if matches!(command.unmarked(), Command::SetExpiryRule(rule) if rule.lifetime_ms == 0) {
            return true;
        }
        let own_level = self.find_fullest_level(command.unmarked());
        let mark_level = match self.mark_need(command) {
            MarkNeed::None => return levels.state <= own_level,
            MarkNeed::Repeat | MarkNeed::ForDrain => return true,
            MarkNeed::New => find_level_of_mark(command.unmarked(), own_level),
        };
        // Otherwise a flood of other calls could use up the reserve of the marks.
        let budget_level = match command.unmarked() {
            Command::Erase(_) | Command::Revoke(_) | Command::RevokeRemovedDevice(_) => mark_level,
            _ => mark_level.min(MemoryLevel::Reserve),
        };
        levels.state <= mark_level && levels.marks <= budget_level
    }

    /// The fullest level at which a command is admitted, apart from its mark.
    fn find_fullest_level(&self, command: &Command) -> MemoryLevel {
        use MemoryLevel::{Ample, Full, LastReserve, Reserve};
        if let Some(message) = command.message() {
            return self.find_level_of_message(message);
        }
        if let Some((claim, mailbox)) = command.claim().zip(command.claimed_mailbox()) {
            // A tab that is resumed is stored already. Otherwise its page has to learn that it is gone.
            if self.is_login_for_messages(command) || matches!(command, Command::ResumeTab(_)) {
                return Full;
            }
            let level =
                self.users.read(&mailbox.user, |user| find_level_of_login(user, claim, &mailbox));
            let is_returning = level == Ample && self.has_primary_login(&mailbox);
            return if is_returning { Reserve } else { level };
        }
        let has_keys = |user: &[u8]| self.users.read(user, |user| user.has_keys());
        let is_stored = |user: &[u8]| self.users.read(user, |user| user.devices().len() > 0);
        match command {
            // A device has to renew its keys, and a removal of a device changes the signed list.
            Command::PublishKeys(keys) if has_keys(&keys.device.user) => Reserve,
            Command::SetDeviceList(list) if has_keys(&list.user) => LastReserve,
            Command::SetListedDevices(_) => LastReserve,
            Command::PublishKeys(_) | Command::SetDeviceList(_) | Command::ClaimKey(_) => Ample,
            Command::Erase(erase) if is_stored(&erase.user) => Full,
            Command::Erase(_) | Command::Revoke(_) | Command::RevokeRemovedDevice(_) => LastReserve,
            Command::Access(_, AccessCommand::Change(change)) => find_level_of_change(change),
            // A charge is for messages that were accepted.
            Command::Access(_, AccessCommand::Charge(_)) => Reserve,
            Command::Access(_, AccessCommand::AddReport(..)) => Ample,
            _ => Full,
        }
    }

    /// True for a claim whose device will get waiting messages.
    pub(super) fn is_login_for_messages(&self, command: &Command) -> bool {
        let Some(mailbox) = command.claimed_mailbox() else { return false };
        self.users.read(&mailbox.user, |user| match user.device(mailbox.device) {
            Some(device) => device.has_messages(),
            // The page of a tab that is gone opens a new one next.
            None if matches!(command, Command::ResumeTab(_)) => {
                !user.mailbox(PRIMARY_DEVICE).is_empty()
            }
            None => has_messages_for_new_device(user),
        })
    }

    /// True for a primary device that has logged in lately, even if it is no longer stored.
    fn has_primary_login(&self, device: &DeviceId) -> bool {
        let now_ms = self.log_time_ms();
        device.device == PRIMARY_DEVICE && self.primary_logins.read().contains(&device.user, now_ms)
    }

    fn find_level_of_message(&self, message: &Enqueue) -> MemoryLevel {
        let header = self.header.read();
        let id = MessageIdHash::of(&header.dedup_key, message, header.format);
        drop(header);
        // The sender of a repeat has to learn that the message is stored.
        if self.dedup.lock().seq_of(&id).is_some() {
            return MemoryLevel::Full;
        }
        match message.kind {
            MessageKind::Content => MemoryLevel::Ample,
            MessageKind::Receipt => MemoryLevel::Reserve,
        }
    }
}

/// The fullest level at which a command may leave a new mark. `own_level` is that of the command itself.
fn find_level_of_mark(command: &Command, own_level: MemoryLevel) -> MemoryLevel {
    match command {
        Command::Ack(_) | Command::Purge(_) => MemoryLevel::Ample,
        _ => own_level.min(MemoryLevel::LastReserve),
    }
}

/// True if a new device may inherit messages, as in `messages_for_new_device`.
fn has_messages_for_new_device(user: UserView<'_>) -> bool {
    if user.skips_primary() {
        return user.devices().any(|device| device.has_messages());
    }
    let primary = user.device(PRIMARY_DEVICE);
    primary.is_some_and(|it| it.has_messages() && it.last_seen_ms() == 0 && !it.has_keys())
}

/// For a login without waiting messages. `mailbox` is the device whose messages it would get.
fn find_level_of_login(user: UserView<'_>, claim: &Claim, mailbox: &DeviceId) -> MemoryLevel {
    match user.device(claim.device.device) {
        Some(device) if claim.push_token.len() <= device.push_token().map_or(0, <[u8]>::len) => {
            MemoryLevel::Full
        }
        Some(_) => MemoryLevel::Reserve,
        None if user.device(mailbox.device).is_some() => MemoryLevel::Reserve,
        None => MemoryLevel::Ample,
    }
}

fn find_level_of_change(change: &AccessChange) -> MemoryLevel {
    let sets = |mark| change.marks.iter().any(|(_, it, is_set)| *is_set && *it == mark);
    let only_clears = change.marks.iter().all(|(.., is_set)| !is_set);
    if sets(AccessMark::Allowed) {
        MemoryLevel::Ample
    } else if only_clears && change.policy.is_none() && change.budget_factor == 0 {
        MemoryLevel::Full
    } else {
        MemoryLevel::LastReserve
    }
}

#[cfg(test)]
mod tests {
    use super::{MemoryLevel::*, *};

    /// The limit is 6,400 bytes, and all growth is that of records.
    fn measure(gauge: &mut MemoryGauge, bytes: u64) -> MemoryLevel {
        gauge.measure(bytes, bytes, 6_400, false)
    }

    #[test]
    fn the_reserve_is_an_eighth_beyond_the_limit_and_ends_with_the_first_removal() {
        let mut gauge = MemoryGauge::default();
        let used = [6_399, 6_400, 7_099, 7_100, 7_200, 6_500, 6_399];
        let levels = used.map(|bytes| measure(&mut gauge, bytes));
        assert_eq!(levels, [Ample, Reserve, Reserve, LastReserve, Full, Reserve, Ample]);
    }

    #[test]
    fn a_state_that_is_found_far_beyond_its_limit_has_a_small_reserve() {
        let mut gauge = MemoryGauge::default();
        let used = [20_000, 20_100, 20_200, 9_000, 9_100, 9_200];
        let levels = used.map(|bytes| measure(&mut gauge, bytes));
        assert_eq!(levels, [Reserve, LastReserve, Full, Reserve, LastReserve, Full]);
    }

    #[test]
    fn an_election_renews_no_used_reserve_unless_the_state_has_jumped() {
        for from_bytes in [7_000, 20_000] {
            let mut gauge = MemoryGauge::default();
            let levels = [0, 100, 250].map(|bytes| measure(&mut gauge, from_bytes + bytes));
            assert_eq!(levels, [Reserve, LastReserve, Full]);
            gauge.note_possible_jump();
            assert_eq!(measure(&mut gauge, from_bytes + 250), Full);
            assert_eq!(measure(&mut gauge, 30_000), Full);
            gauge.note_possible_jump();
            assert_eq!(measure(&mut gauge, 30_000), Reserve);
        }
    }

    #[test]
    fn the_receipts_of_a_drain_leave_the_last_reserve_to_revocations() {
        let mut gauge = MemoryGauge::default();
        let used = [(6_400, 50), (8_000, 50), (9_000, 149), (9_001, 150)];
        let levels = used.map(|(bytes, records)| gauge.measure(bytes, records, 6_400, false));
        assert_eq!(levels, [Reserve, LastReserve, LastReserve, Full]);
    }

    #[test]
    fn marks_have_a_quarter_of_the_limit_and_a_reserve_of_that_size() {
        let bytes = [1_599, 1_600, 2_399, 2_400, 3_199, 3_200];
        let levels = bytes.map(|bytes| MemoryLevels::new(Ample, bytes, 6_400).marks);
        assert_eq!(levels, [Ample, Reserve, Reserve, LastReserve, LastReserve, Full]);
    }

    #[test]
    fn an_exhausted_process_has_only_the_small_reserve() {
        let mut gauge = MemoryGauge::default();
        let levels = [3_000, 3_100, 3_200].map(|bytes| gauge.measure(bytes, bytes, 6_400, true));
        assert_eq!(levels, [Reserve, LastReserve, Full]);
        assert_eq!(measure(&mut gauge, 3_200), Ample);
    }
}
