//! Moves late messages to their place in a conversation.
//!
//! A message is *late* if it was repeated, or has filled a gap. It goes after the previous message
//! of its chain and before the next one, whatever the clocks say. Within these bounds, the time of
//! writing decides. All other messages keep their order.
//!
//! A block, a new key or a gap leaves a hole in a chain. The ranks of the messages bridge it.

use std::collections::{HashMap, HashSet};

use super::{ID_END, MessageRow, RowChange, Rows, Store, stored_message::is_without_text};
use crate::{encryption::Stamp, limits::SCANNED_MESSAGES_MAX, messenger::MessageKey};

/// A message with its text, or a withdrawn one that links its chain.
struct LinkedRow {
    row: MessageRow,
    key: MessageKey,
    previous: Option<MessageKey>,
    chain_id: u32,
    rank: u64,
    /// `None` for a withdrawn message.
    written_at_ms: Option<u64>,
}

impl LinkedRow {
    /// Whether the ranks show that this is an earlier message of the other one's chain.
    fn precedes(&self, other: &Self) -> bool {
        (1..other.rank).contains(&self.rank)
            && self.chain_id == other.chain_id
            && self.key.from_user == other.key.from_user
    }
}

/// For each row, the position of the row that comes directly before it in its chain.
fn find_previous_rows(rows: &[LinkedRow]) -> Vec<Option<usize>> {
    let positions: HashMap<_, _> = rows.iter().map(|it| &it.key).zip(0..).collect();
    let find_named = |row: &LinkedRow| positions.get(row.previous.as_ref()?).copied();
    let find_by_rank = |row: &LinkedRow| {
        let searched = if row.rank == 0 { 0 } else { rows.len() };
        (0..searched).filter(|at| rows[*at].precedes(row)).max_by_key(|at| rows[*at].rank)
    };
    rows.iter().map(|row| find_named(row).or_else(|| find_by_rank(row))).collect()
}

impl<R: Rows> Store<'_, R> {
    /// Looks at about `rows_max` of the newest rows with `user`. Returns whether any has moved.
    pub(crate) async fn place_late_messages(
        &self,
        user: &[u8],
        late: &HashSet<MessageKey>,
        rows_max: usize,
    ) -> Result<bool, R::Error> {
        let rows = self.load_linked_rows(user, late, rows_max).await?;
        let mut order = MessageOrder::new(
            find_previous_rows(&rows),
            rows.iter().map(|it| it.written_at_ms).collect(),
        );
        (0..rows.len()).filter(|at| late.contains(&rows[*at].key)).for_each(|at| order.place(at));
        let moves = rows.iter().zip(order.messages).map(|(place, at)| (&place.row, &rows[at].row));
        let moves: Vec<_> = moves.filter(|(place, row)| place.id != row.id).collect();
        // Keys are unique, so each row first gives up its own.
        for (place, _) in &moves {
            let key = [&place.key[..], b"~"].concat();
            let content = Vec::new();
            let conversation = place.conversation.clone();
            self.rows.put_message(MessageRow { key, conversation, content, ..**place }).await?;
        }
        for (place, row) in &moves {
            // A later deletion of the text purges only its new place.
            self.rows.purge_message(place.id).await;
            self.record(RowChange::Written(place.id));
            self.rows.put_message(MessageRow { id: place.id, ..(*row).clone() }).await?;
        }
        if !moves.is_empty() {
            self.record(RowChange::Timer { conversation: user.to_vec(), is_changed: false });
        }
        Ok(!moves.is_empty())
    }

    /// The newest rows, back to one that is older than all late messages, and to an earlier message
    /// in the chain of each. Oldest first.
    async fn load_linked_rows(
        &self,
        user: &[u8],
        late: &HashSet<MessageKey>,
        rows_max: usize,
    ) -> Result<Vec<LinkedRow>, R::Error> {
        let mut linked = Vec::<LinkedRow>::new();
        let mut before = ID_END;
        let mut found = 0;
        let mut earliest_ms = u64::MAX;
        // Late messages whose place in their chain may lie before the rows that are loaded.
        let mut unbounded = Vec::<usize>::new();
        for _ in 0..rows_max.div_ceil(SCANNED_MESSAGES_MAX) {
            let rows = self.rows_with_hidden(user, before).await?;
            let Some(oldest) = rows.last() else { break };
            before = oldest.id;
            for row in rows.into_iter().filter(|row| !is_without_text(row.state)) {
                let stored = self.decode(&row).filter(|it| it.has_text() || it.stamp.is_some());
                let Some(stored) = stored else { continue };
                let written_at_ms = stored.has_text().then_some(stored.message.written_at_ms);
                let key = stored.message.key;
                let stamp @ Stamp { chain_id, rank, .. } = stored.stamp.unwrap_or_default();
                let previous = stamp.previous_for(true);
                let previous = previous.map(|message_id| MessageKey { message_id, ..key.clone() });
                let row = LinkedRow { row, key, previous, chain_id, rank, written_at_ms };
                unbounded.retain(|at| !row.precedes(&linked[*at]));
                if late.contains(&row.key) {
                    found += 1;
                    earliest_ms = earliest_ms.min(written_at_ms.unwrap_or(u64::MAX));
                    unbounded.extend((rank > 0).then_some(linked.len()));
                }
                linked.push(row);
            }
            let oldest_ms = linked.last().and_then(|it| it.written_at_ms);
            if found == late.len()
                && unbounded.is_empty()
                && oldest_ms.is_some_and(|it| it < earliest_ms)
            {
                break;
            }
        }
        linked.reverse();
        Ok(linked)
    }
}

/// Sorts messages, each of which is named by its first position.
struct MessageOrder {
    messages: Vec<usize>,
    previous: Vec<Option<usize>>,
    next: Vec<Option<usize>>,
    written_at_ms: Vec<Option<u64>>,
}

impl MessageOrder {
    fn new(previous: Vec<Option<usize>>, written_at_ms: Vec<Option<u64>>) -> Self {
        let mut next = vec![None; previous.len()];
        for (message, previous) in previous.iter().enumerate() {
            previous.iter().for_each(|previous| next[*previous] = Some(message));
        }
        Self { messages: (0..previous.len()).collect(), previous, next, written_at_ms }
    }

    fn position(&self, message: Option<usize>) -> Option<usize> {
        let message = message?;
        self.messages.iter().position(|it| *it == message)
    }

    fn is_earlier(&self, one: usize, other: usize) -> bool {
        self.written_at_ms[one]
            .zip(self.written_at_ms[other])
            .is_some_and(|(one, other)| one < other)
    }

    /// Moves a message, and then the rest of its chain as far as that is in front of it.
    fn place(&mut self, first: usize) {
        let mut message = first;
        while let Some(mut at) = self.position(Some(message)) {
            self.messages.remove(at);
            let start = self.position(self.previous[message]).map_or(0, |it| it + 1);
            let end = self.position(self.next[message]).unwrap_or(self.messages.len());
            at = at.min(end).max(start);
            while at > start && self.is_earlier(message, self.messages[at - 1]) {
                at -= 1;
            }
            let limit = if end < start { self.messages.len() } else { end };
            while at < limit && self.is_earlier(self.messages[at], message) {
                at += 1;
            }
            self.messages.insert(at, message);
            // A sender can link its messages in a circle.
            match self.next[message].filter(|next| end < start && *next != first) {
                Some(next) => message = next,
                None => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each message is a letter for its chain, its number in the chain, and its time.
    fn sort(messages: &str, late: &[&str]) -> String {
        let parts: Vec<_> = messages.split(' ').map(|it| it.split_once('@').unwrap()).collect();
        let find = |name: &str| parts.iter().position(|(other, _)| *other == name);
        let previous =
            |name: &str| find(&format!("{}{}", &name[..1], name[1..].parse::<u8>().unwrap() - 1));
        let mut order = MessageOrder::new(
            parts.iter().map(|(name, _)| previous(name)).collect(),
            parts.iter().map(|(_, time)| time.parse().ok()).collect(),
        );
        late.iter().for_each(|name| order.place(find(name).unwrap()));
        order.messages.iter().map(|at| parts[*at].0).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_chain_keeps_its_order_whatever_the_clock_says() {
        assert_eq!(sort("a4@1 a1@9 a2@5 a3@3", &["a4"]), "a1 a2 a3 a4");
        assert_eq!(sort("a3@1 a4@0 a1@9 a2@5", &["a3"]), "a1 a2 a3 a4");
        assert_eq!(sort("a1@5 a3@1 b1@2 a2@9", &["a2"]), "a1 a2 a3 b1");
        assert_eq!(sort("a2@withdrawn a3@3 a1@1", &["a2"]), "a1 a2 a3");
    }

    #[test]
    fn only_late_messages_are_placed_by_their_time() {
        assert_eq!(sort("a1@1 a2@3 b1@2 b2@4", &["b1", "b2"]), "a1 b1 a2 b2");
        assert_eq!(sort("a1@1 a2@3 b1@2 b2@4", &["a1", "a2"]), "a1 b1 a2 b2");
        assert_eq!(sort("a1@5 b1@2 c1@9", &["c1"]), "a1 b1 c1");
    }

    #[test]
    fn a_circle_of_messages_ends() {
        let mut order = MessageOrder::new(vec![Some(1), Some(2), Some(0)], vec![None; 3]);
        (0..3).for_each(|message| order.place(message));
        order.messages.sort_unstable();
        assert_eq!(order.messages, [0, 1, 2]);
    }
}
