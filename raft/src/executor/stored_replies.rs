//! Stores the replies that their origin may not have received yet.
//!
//! Replies to reads are stored too, because a repeated read must not see the writes that have
//! followed it. They cause no commit, but are logged with the next round of their origin.
//!
//! A reply is kept only until its origin has passed it on. A single node stores no replies.
//!
//! Limits:
//! - At most 4 MiB of replies are kept for one origin. Of a write, only a reply of up to 64 KiB is
//!   kept. Beyond these limits, a repeat gets an error that the outcome is unknown.
//! - If a reply to a read exceeds 96 bytes, only its hash is kept, unless the round is small.
//!   Otherwise each session that is read would be logged. A repeat then reads the value again. It
//!   gets `TRYAGAIN` if the value has changed and a later command may have run.

use std::{collections::BTreeMap, ops::Range};

use bytes::{BufMut as _, Bytes, BytesMut};
use switchboard_engine::{
    DecodeError,
    internal::{
        Shard,
        codec::{ByteReader, put_varint},
        limits::ORIGIN_REPLIES_BYTES_MAX,
        steps::{NewStoredReplies, OriginId, find_stored_replies},
    },
};

use crate::limits::REPLY_RUN_BYTES;

/// What a run of stored replies counts beyond its bytes, in memory and in the log.
const REPLY_RUN_OVERHEAD_BYTES: usize = 80;

/// Rounds count from 1. Round 0 stands for what is committed anyway.
pub(super) type RoundNumber = u64;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum StoredReply<B = Bytes> {
    /// The reply to a write was too long to be kept.
    Lost,
    /// The hash of the long reply to a read.
    Digest(u64),
    Whole(B),
}

impl StoredReply<&[u8]> {
    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Lost => out.put_u8(0),
            Self::Digest(digest) => {
                out.put_u8(1);
                out.put_u64_le(*digest);
            }
            Self::Whole(reply) => {
                put_varint(out, 2 + reply.len() as u64);
                out.put_slice(reply);
            }
        }
    }
}

impl StoredReply {
    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(match reader.varint()? {
            0 => Self::Lost,
            1 => Self::Digest(reader.u64()?),
            len => Self::Whole(reader.bytes(len as usize - 2)?),
        })
    }
}

/// The stored replies of consecutive tickets in one round.
struct ReplyRun {
    /// The ticket after the last one.
    end: u64,
    round: RoundNumber,
    encoded: BytesMut,
}

impl ReplyRun {
    fn size(&self) -> usize {
        REPLY_RUN_OVERHEAD_BYTES + self.encoded.len()
    }
}

/// The stored replies of one origin: those in the shard, and the newer ones.
#[derive(Default)]
pub(super) struct OriginReplies {
    /// The version of the stored replies in the shard.
    pub(super) version: u64,
    answered_below: u64,
    forgotten_below: u64,
    /// By their first ticket.
    runs: BTreeMap<u64, ReplyRun>,
    /// The first tickets of the runs that are not logged, in the order of their creation.
    unlogged: Vec<u64>,
    size: usize,
}

impl OriginReplies {
    pub(super) fn load(shard: &Shard, origin: &OriginId) -> Self {
        let stored = find_stored_replies(shard, origin);
        let mut replies = Self {
            version: stored.version,
            answered_below: stored.answered_below,
            forgotten_below: stored.forgotten_below,
            ..Self::default()
        };
        if let Err(error) = stored.parts().try_for_each(|part| replies.decode_runs(part)) {
            tracing::error!(%error, "cannot read the stored replies of steps");
            replies.forgotten_below = u64::MAX;
        }
        replies
    }

    /// Forgets the rounds after `committed`, and learns what other leaders have added.
    pub(super) fn reload(&mut self, shard: &Shard, origin: &OriginId, committed: RoundNumber) {
        let before = std::mem::replace(self, Self::load(shard, origin));
        self.answered_below = self.answered_below.max(before.answered_below);
        self.forgotten_below = self.forgotten_below.max(before.forgotten_below);
        for (first, run) in before.runs {
            let is_logged =
                self.runs.range(..run.end).next_back().is_some_and(|(_, last)| last.end > first);
            if run.round <= committed && !is_logged {
                self.size += run.size();
                self.runs.insert(first, run);
                self.unlogged.push(first);
            }
        }
    }

    fn decode_runs(&mut self, part: &[u8]) -> Result<(), DecodeError> {
        let mut reader = ByteReader::new(Bytes::copy_from_slice(part));
        while reader.remaining() > 0 {
            let first = reader.varint()?;
            let end = first.saturating_add(reader.varint()?);
            let len = reader.varint_count(1)?;
            if first == end {
                self.forgotten_below = self.forgotten_below.max(end);
                continue;
            }
            let run = ReplyRun { end, round: 0, encoded: reader.bytes(len)?.into() };
            self.size += run.size();
            self.runs.insert(first, run);
        }
        Ok(())
    }

    pub(super) fn is_answered(&self, ticket: u64) -> bool {
        ticket < self.answered_below
    }

    /// True if the step may have run although it has no stored reply.
    pub(super) fn may_be_forgotten(&self, ticket: u64) -> bool {
        ticket < self.forgotten_below
    }

    /// `None` if the step has not run.
    pub(super) fn find_round(&self, ticket: u64) -> Option<RoundNumber> {
        let round = self.find_run(ticket).map(|(_, run)| run.round);
        round.or(self.is_answered(ticket).then_some(0))
    }

    pub(super) fn find(&self, ticket: u64) -> Option<StoredReply> {
        let (first, run) = self.find_run(ticket)?;
        let mut reader = ByteReader::new(run.encoded.clone().freeze());
        let last =
            (*first..=ticket).try_fold(StoredReply::Lost, |_, _| StoredReply::decode(&mut reader));
        Some(last.unwrap_or(StoredReply::Lost))
    }

    fn find_run(&self, ticket: u64) -> Option<(&u64, &ReplyRun)> {
        // Most tickets are new, and need no search.
        self.runs.last_key_value().filter(|(_, newest)| ticket < newest.end)?;
        self.runs.range(..=ticket).next_back().filter(|(_, run)| ticket < run.end)
    }

    /// Returns how many bytes this may add to the log.
    pub(super) fn add(
        &mut self,
        ticket: u64,
        round: RoundNumber,
        stored_reply: &StoredReply<&[u8]>,
    ) -> usize {
        let size_before = self.size;
        let newest = self.unlogged.last().and_then(|first| self.runs.get_mut(first));
        let has_room = |run: &ReplyRun| run.encoded.len() < REPLY_RUN_BYTES;
        let run = match newest {
            Some(run) if run.end == ticket && run.round == round && has_room(run) => run,
            _ => {
                self.unlogged.push(ticket);
                self.size += REPLY_RUN_OVERHEAD_BYTES;
                let encoded = BytesMut::with_capacity(REPLY_RUN_OVERHEAD_BYTES);
                self.runs.entry(ticket).or_insert(ReplyRun { end: ticket, round, encoded })
            }
        };
        let len_before = run.encoded.len();
        stored_reply.encode(&mut run.encoded);
        run.end += 1;
        self.size += run.encoded.len() - len_before;
        self.size - size_before
    }

    /// Drops the committed replies that are answered, and the oldest beyond the limit.
    pub(super) fn trim(&mut self, answered_below: u64, committed: RoundNumber) {
        self.answered_below = self.answered_below.max(answered_below);
        while let Some(oldest) = self.runs.first_entry()
            && oldest.get().round <= committed
            && (oldest.get().end <= self.answered_below || self.size > ORIGIN_REPLIES_BYTES_MAX)
        {
            let run = oldest.remove();
            self.size -= run.size();
            self.forgotten_below = self.forgotten_below.max(run.end);
        }
        if self.unlogged.len() > 2 * self.runs.len() {
            self.unlogged.retain(|first| self.runs.contains_key(first));
        }
    }

    /// Takes the replies of `round` for the log, and as many of the latest reads before it as fit
    /// into `room_for_reads`.
    pub(super) fn take_unlogged(
        &mut self,
        origin: OriginId,
        round: RoundNumber,
        room_for_reads: &mut usize,
    ) -> NewStoredReplies {
        let mut data = BytesMut::new();
        let mut last_ticket = 0;
        let mut left_out_below = 0;
        for first in self.unlogged.drain(..).rev() {
            let Some(run) = self.runs.get(&first) else { continue };
            last_ticket = last_ticket.max(run.end - 1);
            if run.round != round {
                if run.size() > *room_for_reads {
                    left_out_below = left_out_below.max(run.end);
                    continue;
                }
                *room_for_reads -= run.size();
            }
            put_run(&mut data, first..run.end, &run.encoded);
        }
        if left_out_below > 0 {
            put_run(&mut data, left_out_below..left_out_below, &[]);
        }
        let Self { version: if_version, answered_below, .. } = *self;
        NewStoredReplies { origin, if_version, answered_below, last_ticket, data: data.freeze() }
    }
}

/// A run without tickets says that stored replies below its start were left out.
fn put_run(out: &mut BytesMut, tickets: Range<u64>, encoded: &[u8]) {
    out.reserve(REPLY_RUN_OVERHEAD_BYTES + encoded.len());
    for number in [tickets.start, tickets.end - tickets.start, encoded.len() as u64] {
        put_varint(out, number);
    }
    out.put_slice(encoded);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_replies_keep_their_bytes_and_are_found_again() {
        let mut replies = OriginReplies::default();
        replies.add(5, 0, &StoredReply::Digest(7));
        replies.add(8, 1, &StoredReply::Whole(b"ok"));
        replies.add(9, 1, &StoredReply::Lost);
        let new = replies.take_unlogged([0; 16], 1, &mut 1_000);
        assert_eq!(new.data, b"\x08\x02\x04\x04ok\0\x05\x01\x09\x01\x07\0\0\0\0\0\0\0"[..]);
        let mut loaded = OriginReplies::default();
        loaded.decode_runs(&new.data).expect("the runs are whole");
        assert_eq!(loaded.find(5), Some(StoredReply::Digest(7)));
        assert_eq!(loaded.find(6), None);
        assert_eq!(loaded.find(8), Some(StoredReply::Whole("ok".into())));
        assert_eq!(loaded.find(9), Some(StoredReply::Lost));
    }

    #[test]
    fn a_read_whose_stored_reply_has_found_no_room_does_not_pass_for_a_new_one() {
        let mut replies = OriginReplies::default();
        replies.add(1, 0, &StoredReply::Whole(b"read"));
        replies.add(2, 1, &StoredReply::Whole(b"write"));
        let mut loaded = OriginReplies::default();
        loaded
            .decode_runs(&replies.take_unlogged([0; 16], 1, &mut 0).data)
            .expect("the runs are whole");
        assert!(loaded.may_be_forgotten(1) && loaded.find(2).is_some());
    }

    #[test]
    fn an_origin_that_confirms_nothing_takes_bounded_memory() {
        let mut replies = OriginReplies::default();
        for ticket in 1..=200 {
            replies.add(ticket, ticket, &StoredReply::Whole(&[0; 50_000]));
            replies.trim(1, ticket);
        }
        assert!(replies.size <= ORIGIN_REPLIES_BYTES_MAX);
        assert!(replies.find(1).is_none() && replies.may_be_forgotten(1));
        assert!(replies.find(200).is_some() && !replies.may_be_forgotten(201));
    }
}
