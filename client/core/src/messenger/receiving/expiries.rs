//! Remembers when messages disappear. Each has a record, so that no row has to be searched.

use std::ops::Range;

use prost::Message as _;

use crate::{
    encryption::{StoredRecord, hex},
    limits::TIMER_CHECK_INTERVAL_MS,
    messenger::{clock::TimerClock, io::MessengerIo, local_message::MessageKey},
};

/// How often a device with running timers stores how much time has passed.
const TIMER_CLOCK_STORE_INTERVAL_MS: u64 = 60_000;

const RECORD_PREFIX: &str = "expiry-";
/// In the name of a record, precedes the time at which the timer has started.
const START_SEPARATOR: char = '-';
const CLOCK_RECORD: &str = "timer-clock";

/// Its times are those of the [`TimerClock`].
#[derive(Debug)]
struct Expiry {
    at_ms: u64,
    /// When this device has started or adopted the timer; 0 in some records of older releases.
    started_at_ms: u64,
    key: MessageKey,
}

impl Expiry {
    fn to_record(&self) -> StoredRecord {
        let value =
            [&self.at_ms.to_be_bytes()[..], &self.key.message_id, &self.key.from_user].concat();
        let name = match self.started_at_ms {
            0 => format!("{RECORD_PREFIX}{}", hex(&value)),
            at_ms => format!("{RECORD_PREFIX}{}{START_SEPARATOR}{at_ms}", hex(&value)),
        };
        StoredRecord { name, value }
    }

    fn from_record(record: &StoredRecord) -> Option<Self> {
        let (at_ms, rest) = record.value.split_first_chunk()?;
        let (&message_id, user) = rest.split_first_chunk()?;
        let start = record.name.strip_prefix(RECORD_PREFIX)?.split_once(START_SEPARATOR);
        Some(Self {
            at_ms: u64::from_be_bytes(*at_ms),
            started_at_ms: start.map_or(Some(0), |(_, at_ms)| at_ms.parse().ok())?,
            key: MessageKey { from_user: user.to_vec(), message_id },
        })
    }
}

/// The running timers of messages.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    /// The next one first.
    expiries: Vec<Expiry>,
    clock: TimerClock,
    /// The time of the stored clock. It is stored only while timers run.
    stored_at_ms: Option<u64>,
    /// True if the stored clock lacks a jump or a login.
    is_clock_changed: bool,
}

impl Expiries {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX) || record.name == CLOCK_RECORD
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        if record.name == CLOCK_RECORD {
            self.clock = TimerClock::decode(&record.value[..]).ok()?;
            self.stored_at_ms = Some(self.clock.now_ms());
        } else {
            self.insert(Expiry::from_record(record)?);
        }
        Some(())
    }

    /// Adopts the stored state. Without a stored clock, that of this process continues.
    pub(crate) fn refresh(&mut self, mut loaded: Self) {
        if loaded.stored_at_ms.is_none() {
            loaded.clock = self.clock.clone();
        }
        *self = loaded;
    }

    fn insert(&mut self, expiry: Expiry) {
        let position = self.expiries.partition_point(|it| it.at_ms <= expiry.at_ms);
        self.expiries.insert(position, expiry);
    }

    fn store(&mut self, expiry: Expiry, io: &mut MessengerIo) {
        io.put_record(expiry.to_record());
        self.insert(expiry);
    }

    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.is_clock_changed |= self.clock.advance(now_ms);
    }

    /// Corrects the clock at a login. A timer that has started since a jump keeps the time that it
    /// has left.
    pub(crate) fn compare_clocks(&mut self, server_ms: u64, io: &mut MessengerIo) {
        self.is_clock_changed = true;
        let Some(correction) = self.clock.compare(server_ms) else { return };
        let is_estimated = |it: &mut Expiry| it.started_at_ms > correction.after_ms;
        for mut expiry in self.expiries.extract_if(.., is_estimated).collect::<Vec<_>>() {
            io.delete_record(expiry.to_record().name);
            expiry.at_ms = expiry.at_ms.saturating_add_signed(correction.by_ms);
            expiry.started_at_ms = expiry.started_at_ms.saturating_add_signed(correction.by_ms);
            self.store(expiry, io);
        }
    }

    /// Lets a message disappear after `left_ms`, unless its timer ends earlier.
    pub(crate) fn start(&mut self, key: MessageKey, left_ms: u64, io: &mut MessengerIo) {
        let started_at_ms = self.clock.now_ms();
        let at_ms = started_at_ms.saturating_add(left_ms);
        if let Some(position) = self.position(&key) {
            if self.expiries[position].at_ms <= at_ms {
                return;
            }
            io.delete_record(self.expiries.remove(position).to_record().name);
        }
        self.store(Expiry { at_ms, started_at_ms, key }, io);
    }

    fn position(&self, key: &MessageKey) -> Option<usize> {
        // The ids differ sooner than the users.
        self.expiries.iter().rposition(|it| it.key.message_id == key.message_id && it.key == *key)
    }

    /// When the timer of a message has started here and when it ends, by the servers' clock. `None`
    /// unless it runs. After a login, these times do not depend on the device's clock.
    pub(crate) fn server_times_ms(&self, key: &MessageKey) -> Option<Range<u64>> {
        let expiry = &self.expiries[self.position(key)?];
        let start_ms = self.clock.to_server_time(expiry.started_at_ms);
        Some(start_ms..self.clock.to_server_time(expiry.at_ms))
    }

    /// How long [`Self::take_due`] can wait, if the device's clock shows `now_ms`.
    pub(crate) fn due_after_ms(&self, now_ms: u64) -> Option<u64> {
        let left_ms = self.expiries.first()?.at_ms.saturating_sub(self.clock.time_at(now_ms));
        Some(left_ms.min(TIMER_CHECK_INTERVAL_MS))
    }

    pub(crate) fn take_due(&mut self, io: &mut MessengerIo) -> Vec<MessageKey> {
        let now_ms = self.clock.now_ms();
        let mut keys = Vec::new();
        let due = self.expiries.iter().take_while(|it| it.at_ms <= now_ms).count();
        for expiry in self.expiries.drain(..due) {
            io.delete_record(expiry.to_record().name);
            keys.push(expiry.key);
        }
        self.store_clock(io);
        keys
    }

    fn store_clock(&mut self, io: &mut MessengerIo) {
        let now_ms = self.clock.now_ms();
        let is_old = |at_ms: u64| now_ms.abs_diff(at_ms) >= TIMER_CLOCK_STORE_INTERVAL_MS;
        if self.expiries.is_empty() {
            if self.stored_at_ms.take().is_some() {
                io.delete_record(CLOCK_RECORD.to_owned());
            }
        } else if self.is_clock_changed || self.stored_at_ms.is_none_or(is_old) {
            let value = self.clock.encode_to_vec();
            io.put_record(StoredRecord { name: CLOCK_RECORD.to_owned(), value });
            self.stored_at_ms = Some(now_ms);
            self.is_clock_changed = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messenger::output::Change;

    #[test]
    fn a_timer_of_release_0_3_ends_at_its_time_and_leaves_no_record() {
        let value = [&9_000_u64.to_be_bytes()[..], &[7; 16], b"bob"].concat();
        let name = format!("expiry-{}", hex(&value));
        let mut expiries = Expiries::default();
        let mut io = MessengerIo::default();
        expiries.add_record(&StoredRecord { name: name.clone(), value }).unwrap();
        expiries.set_time(8_600);
        assert_eq!(expiries.due_after_ms(8_600), Some(400));
        expiries.set_time(9_000);
        let key = MessageKey { from_user: "bob".into(), message_id: [7; 16] };
        assert_eq!(expiries.take_due(&mut io), [key]);
        let changes = io.take_output().changes;
        assert!(matches!(&changes[..], [Change::DeleteRecord { name: it }] if *it == name));
    }
}
