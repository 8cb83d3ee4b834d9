//! The part of a user that look-ups read: the name and the sessions, in atomic words.
//!
//! ```text
//!   header   cold record 37 │ flags 3 │ devices 16 │ length of the name 8
//!   name     padded with zeros to whole words
//!   device   low bits of the session's time 44 │ flags 4 │ number 16      ┐
//!            flags 2 │ mailbox 30 │ gateway number 32, or 0 if offline    │ for each device,
//!            epoch; without a session, the time last seen                 │ ascending by number
//!            connection id; without a session, the expiry of a tab or 0   ┘
//! ```
//! The flags repeat facts of the cold record, so that most commands need not read it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{
    cold_record::COLD_ADDRESS_BITS,
    gateway_table::{GatewayTable, LOW_TIME_BITS},
    hashed_name::partial_word,
};
use crate::{command::PRIMARY_DEVICE, state::SessionRecord};

const DEVICE_WORDS: usize = 4;

/// Some bits of a header or of a device.
#[derive(Clone, Copy, Debug)]
pub(super) struct BitField {
    word: usize,
    shift: u32,
    bits: u32,
}

impl BitField {
    #[inline(always)]
    fn mask(self) -> u64 {
        u64::MAX >> (u64::BITS - self.bits) << self.shift
    }

    #[inline(always)]
    fn get(self, words: &[AtomicU64]) -> u64 {
        (words[self.word].load(Relaxed) & self.mask()) >> self.shift
    }

    /// Returns `word` with `value` in this field.
    #[inline(always)]
    fn insert(self, word: u64, value: u64) -> u64 {
        word & !self.mask() | (value << self.shift) & self.mask()
    }

    /// Only the holder of the bucket's lock writes, so a load and a store are enough.
    #[inline(always)]
    fn set(self, words: &[AtomicU64], value: u64) {
        let word = &words[self.word];
        word.store(self.insert(word.load(Relaxed), value), Relaxed);
    }
}

/// Room for any name that a record can hold.
pub(super) type RecordName = [[u8; 8]; 32];

/// The words of one user. Without the bucket's lock, they may hold anything.
#[derive(Clone, Copy, Debug)]
pub(super) struct HotRecord<'a> {
    header: &'a [AtomicU64; 1],
    name: &'a [AtomicU64],
    devices: &'a [[AtomicU64; DEVICE_WORDS]],
}

impl<'a> HotRecord<'a> {
    const NAME_BYTES: BitField = BitField { word: 0, shift: 0, bits: 8 };
    const DEVICES: BitField = BitField { word: 0, shift: 8, bits: 16 };
    pub(super) const HAS_LIST: BitField = BitField { word: 0, shift: 24, bits: 1 };
    pub(super) const IS_PRIMARY_UNLISTED: BitField = BitField { word: 0, shift: 25, bits: 1 };
    pub(super) const IS_PRIMARY_UNUSED: BitField = BitField { word: 0, shift: 26, bits: 1 };
    pub(super) const COLD: BitField = BitField { word: 0, shift: 27, bits: COLD_ADDRESS_BITS };

    /// Stands for a user who has no record. It must not be changed.
    #[inline(always)]
    pub(super) fn absent() -> Self {
        static HEADER: [AtomicU64; 1] = [AtomicU64::new(0)];
        Self { header: &HEADER, name: &[], devices: &[] }
    }

    #[inline(always)]
    pub(super) fn words_for(name_bytes: usize, devices: usize) -> usize {
        1 + name_bytes.div_ceil(8) + devices * DEVICE_WORDS
    }

    /// The record at the start of `words`. `None` if it does not fit into them.
    #[inline(always)]
    pub(super) fn at(words: &'a [AtomicU64]) -> Option<Self> {
        let (header, rest) = words.split_first_chunk::<1>()?;
        let name_words = (Self::NAME_BYTES.get(header) as usize).div_ceil(8);
        let (name, rest) = rest.split_at_checked(name_words)?;
        let devices = rest.as_chunks().0.get(..Self::DEVICES.get(header) as usize)?;
        Some(Self { header, name, devices })
    }

    /// Like [`Self::at`], but also `None` if the record has another name.
    #[inline(always)]
    pub(super) fn named(words: &'a [AtomicU64], wanted: &[u8]) -> Option<Self> {
        let (header, rest) = words.split_first_chunk::<1>()?;
        let (name, rest) = rest.split_at_checked(wanted.len().div_ceil(8))?;
        let mut difference = Self::NAME_BYTES.get(header) ^ wanted.len() as u64;
        for_each_name_word(name, wanted, |word, value| difference |= word.load(Relaxed) ^ value);
        let devices = rest.as_chunks().0.get(..Self::DEVICES.get(header) as usize)?;
        (difference == 0).then_some(Self { header, name, devices })
    }

    /// Writes a record with the flags and the cold record of `self`. Its devices are undefined.
    #[inline(always)]
    pub(super) fn write_resized(self, words: &'a [AtomicU64], name: &[u8], devices: usize) -> Self {
        // This only stores. A load would wait for the new memory, which is rarely in the cache.
        let (header, rest) = words.split_first_chunk::<1>().expect("room for the record");
        let word = Self::NAME_BYTES.insert(self.header[0].load(Relaxed), name.len() as u64);
        header[0].store(Self::DEVICES.insert(word, devices as u64), Relaxed);
        let (name_words, rest) = rest.split_at(name.len().div_ceil(8));
        let record = Self { header, name: name_words, devices: &rest.as_chunks().0[..devices] };
        for_each_name_word(record.name, name, |word, value| word.store(value, Relaxed));
        record
    }

    #[inline(always)]
    pub(super) fn get(self, field: BitField) -> u64 {
        field.get(self.header)
    }

    #[inline(always)]
    pub(super) fn set(self, field: BitField, value: impl Into<u64>) {
        debug_assert!(!self.devices.is_empty(), "the user has no record");
        field.set(self.header, value.into());
    }

    pub(super) fn word_count(self) -> usize {
        1 + self.name.len() + self.devices.len() * DEVICE_WORDS
    }

    #[inline]
    pub(super) fn name(self, buffer: &mut RecordName) -> &[u8] {
        for (bytes, word) in buffer.iter_mut().zip(self.name) {
            *bytes = word.load(Relaxed).to_le_bytes();
        }
        &buffer.as_flattened()[..self.get(Self::NAME_BYTES) as usize]
    }

    #[inline(always)]
    pub(super) fn devices(self) -> impl ExactSizeIterator<Item = HotDevice<'a>> {
        self.devices.iter().map(HotDevice)
    }

    /// The *rank* of a device is its position in the record.
    #[inline(always)]
    pub(super) fn device_at(self, rank: usize) -> HotDevice<'a> {
        HotDevice(&self.devices[rank])
    }

    /// The rank that a device has, or would get.
    #[inline(always)]
    pub(super) fn rank_for(self, number: u16) -> usize {
        self.devices().filter(|device| device.number() < number).count()
    }

    #[inline(always)]
    pub(super) fn rank_of(self, number: u16) -> Option<usize> {
        let rank = self.rank_for(number);
        (HotDevice(self.devices.get(rank)?).number() == number).then_some(rank)
    }

    /// True if the user has a primary device that the record does not contain.
    #[inline(always)]
    pub(super) fn implies_primary(self) -> bool {
        self.get(Self::IS_PRIMARY_UNLISTED) == 0
            && self.devices().next().is_none_or(|first| first.number() != PRIMARY_DEVICE)
    }
}

/// Calls `visit` with each of `words`, and the value that it has in a record of `name`.
#[inline(always)]
fn for_each_name_word(words: &[AtomicU64], name: &[u8], mut visit: impl FnMut(&AtomicU64, u64)) {
    let (whole, _) = name.as_chunks();
    for (word, bytes) in words.iter().zip(whole) {
        visit(word, u64::from_le_bytes(*bytes));
    }
    if let Some(last) = words.get(whole.len()) {
        visit(last, partial_word(name));
    }
}

#[inline]
pub(super) fn copy_words(from: &[AtomicU64], to: &[AtomicU64]) {
    for (from, to) in from.iter().zip(to) {
        to.store(from.load(Relaxed), Relaxed);
    }
}

/// The words of one device.
#[derive(Clone, Copy, Debug)]
pub(super) struct HotDevice<'a>(pub(super) &'a [AtomicU64; DEVICE_WORDS]);

impl HotDevice<'_> {
    const NUMBER: BitField = BitField { word: 0, shift: 0, bits: 16 };
    pub(super) const HAS_KEYS: BitField = BitField { word: 0, shift: 16, bits: 1 };
    pub(super) const HAS_PUSH_TOKEN: BitField = BitField { word: 0, shift: 17, bits: 1 };
    pub(super) const IS_ERASED: BitField = BitField { word: 0, shift: 18, bits: 1 };
    pub(super) const IS_UNLISTED: BitField = BitField { word: 0, shift: 19, bits: 1 };
    const LOW_TIME: BitField = BitField { word: 0, shift: 20, bits: LOW_TIME_BITS };
    pub(super) const GATEWAY: BitField = BitField { word: 1, shift: 0, bits: 32 };
    pub(super) const MAILBOX: BitField = BitField { word: 1, shift: 32, bits: 30 };
    pub(super) const IS_REVOKED: BitField = BitField { word: 1, shift: 62, bits: 1 };
    pub(super) const IS_TAB: BitField = BitField { word: 1, shift: 63, bits: 1 };
    const EPOCH_OR_LAST_SEEN: usize = 2;
    const CONNECTION_OR_TAB_EXPIRY: usize = 3;

    #[inline(always)]
    pub(super) fn get(self, field: BitField) -> u64 {
        field.get(self.0)
    }

    #[inline(always)]
    pub(super) fn set(self, field: BitField, value: impl Into<u64>) {
        field.set(self.0, value.into());
    }

    /// Makes this a device that has nothing but its number.
    #[inline]
    pub(super) fn reset(self, number: u16) {
        self.0[0].store(Self::NUMBER.insert(0, number.into()), Relaxed);
        for word in &self.0[1..] {
            word.store(0, Relaxed);
        }
    }

    #[inline(always)]
    pub(super) fn number(self) -> u16 {
        self.get(Self::NUMBER) as u16
    }

    #[inline(always)]
    pub(super) fn session(self, gateways: &GatewayTable) -> Option<SessionRecord> {
        let origin = gateways.get(self.get(Self::GATEWAY))?;
        Some(SessionRecord {
            gateway_id: origin.gateway_id,
            incarnation: origin.incarnation,
            connection_id: self.0[Self::CONNECTION_OR_TAB_EXPIRY].load(Relaxed),
            epoch: self.0[Self::EPOCH_OR_LAST_SEEN].load(Relaxed),
            connected_at_ms: origin.connected_base_ms.wrapping_add(self.get(Self::LOW_TIME)),
        })
    }

    #[inline]
    pub(super) fn last_seen_ms(self, gateways: &GatewayTable) -> u64 {
        match gateways.get(self.get(Self::GATEWAY)) {
            Some(origin) => origin.seen_base_ms.wrapping_add(self.get(Self::LOW_TIME)),
            None => self.0[Self::EPOCH_OR_LAST_SEEN].load(Relaxed),
        }
    }

    #[inline]
    pub(super) fn set_online(self, session: &SessionRecord, gateway_number: u64) {
        self.set(Self::LOW_TIME, session.connected_at_ms);
        self.set(Self::GATEWAY, gateway_number);
        self.0[Self::EPOCH_OR_LAST_SEEN].store(session.epoch, Relaxed);
        self.0[Self::CONNECTION_OR_TAB_EXPIRY].store(session.connection_id, Relaxed);
    }

    pub(super) fn set_offline(self, last_seen_ms: u64) {
        self.set(Self::GATEWAY, 0_u64);
        self.0[Self::EPOCH_OR_LAST_SEEN].store(last_seen_ms, Relaxed);
        self.0[Self::CONNECTION_OR_TAB_EXPIRY].store(0, Relaxed);
    }

    /// `Some` only for an ended tab.
    #[inline(always)]
    pub(super) fn tab_expiry_ms(self) -> Option<u64> {
        if self.get(Self::IS_TAB) == 0 || self.get(Self::GATEWAY) != 0 {
            return None;
        }
        let at_ms = self.0[Self::CONNECTION_OR_TAB_EXPIRY].load(Relaxed);
        (at_ms > 0).then_some(at_ms)
    }

    /// The tab must have no session.
    pub(super) fn set_tab_expiry(self, at_ms: u64) {
        self.0[Self::CONNECTION_OR_TAB_EXPIRY].store(at_ms, Relaxed);
    }
}
