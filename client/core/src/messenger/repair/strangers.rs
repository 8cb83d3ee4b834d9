//! Bounds what the unreadable messages of strangers cost a device.
//!
//! Each start loads all messages that are missing or wait for a newer release. Anyone can send a
//! body that looks like one, and accounts are cheap. So each stranger has a share of one budget.

use crate::{
    limits::{STRANGER_UNREADABLE_COST_MAX, STRANGERS_UNREADABLE_COST_MAX},
    messenger::local_message::MessageKey,
};

/// A message without text, in a conversation with a stranger.
pub(super) struct UnreadableRow<'a> {
    pub(super) key: &'a MessageKey,
    pub(super) conversation: &'a [u8],
    /// The size of the stored body; 0 for a gap.
    pub(super) body_bytes: usize,
    /// True if the message is too old to be requested, or its stranger is blocked.
    pub(super) is_abandoned: bool,
}

/// A message costs 1, and 1 more for each full KiB.
pub(super) fn cost_of(body_bytes: usize) -> usize {
    1 + body_bytes / 1024
}

/// The cost that further messages of one stranger may have. Abandoned messages take no room.
pub(super) fn room(rows: &[UnreadableRow<'_>], conversation: &[u8]) -> usize {
    let mut own = 0;
    let mut all = 0;
    for row in rows.iter().filter(|row| !row.is_abandoned) {
        all += cost_of(row.body_bytes);
        own += if row.conversation == conversation { cost_of(row.body_bytes) } else { 0 };
    }
    let share = STRANGER_UNREADABLE_COST_MAX.saturating_sub(own);
    share.min(STRANGERS_UNREADABLE_COST_MAX.saturating_sub(all))
}

/// The messages to give up on, so that the others fit into the budget. Abandoned ones go first.
/// Bodies follow, which release 0.3 has stored without this bound. Gaps that are still requested
/// stay.
pub(super) fn find_surplus(rows: &[UnreadableRow<'_>]) -> Vec<MessageKey> {
    let mut cost: usize = rows.iter().map(|row| cost_of(row.body_bytes)).sum();
    let abandoned = rows.iter().filter(|row| row.is_abandoned);
    let bodies = rows.iter().filter(|row| !row.is_abandoned && row.body_bytes > 0);
    let mut surplus = Vec::new();
    for row in abandoned.chain(bodies) {
        if cost <= STRANGERS_UNREADABLE_COST_MAX {
            break;
        }
        cost -= cost_of(row.body_bytes);
        surplus.push(row.key.clone());
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_junk_in_a_database_of_an_earlier_release_shrinks_to_the_budget() {
        let key = MessageKey { from_user: b"mallory".to_vec(), message_id: [0; 16] };
        let row = |body_bytes| UnreadableRow {
            key: &key,
            conversation: b"mallory",
            body_bytes,
            is_abandoned: false,
        };
        let gaps = |count| (0..count).map(|_| row(0));
        let rows: Vec<_> = gaps(400).chain((0..150).map(|_| row(65_000))).collect();
        let kept = 150 - find_surplus(&rows).len();
        assert_eq!(kept, (STRANGERS_UNREADABLE_COST_MAX - 400) / cost_of(65_000));
        assert_eq!(find_surplus(&gaps(2 * STRANGERS_UNREADABLE_COST_MAX).collect::<Vec<_>>()), []);
    }
}
