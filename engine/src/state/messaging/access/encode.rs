//! The encoding of the access table in checkpoints and exports, and for the state hash: a sequence of
//! records, each with a kind and a user. An empty table has no bytes.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    AccessBucket, AccessMarks, AccessTable, RecipientSet, bucket_of,
    list::AccessList,
    old_revocations::OldRevocations,
    shares::{LedgerEntry, SenderLedger},
};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_count, put_varint},
    command::{AccessPolicy, CommandStatus},
    limits::USERS_SECTION_BYTES,
};

const LIST: u8 = 1;
const RECIPIENTS: u8 = 2;
const DEBTS: u8 = 3;
const LEDGER: u8 = 4;
const REPORT: u8 = 5;
/// This record has no user.
const DISCARD: u8 = 6;
const OLD_REVOCATIONS: u8 = 7;

fn begin_record(out: &mut BytesMut, kind: u8, user: &[u8]) {
    out.put_u8(kind);
    put_bytes_with_u8_len(out, user);
}

impl AccessTable {
    /// Passes the records to `write`, in parts that can each be decoded alone.
    pub(crate) fn encode<E>(&self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut out = BytesMut::new();
        let mut flush = |out: &mut BytesMut, bytes_min: usize| {
            if out.len() >= bytes_min { write(&out.split()) } else { Ok(()) }
        };
        for bucket in &self.buckets {
            bucket.encode(&mut out);
            flush(&mut out, USERS_SECTION_BYTES)?;
        }
        for ((user, id), report) in self.reports.iter() {
            begin_record(&mut out, REPORT, user);
            out.put_slice(id);
            out.put_u64_le(report.received_at_ms);
            put_count(&mut out, report.content.len());
            out.put_slice(&report.content);
            flush(&mut out, USERS_SECTION_BYTES)?;
        }
        for (seq, at_ms) in self.discard_times.iter() {
            begin_record(&mut out, DISCARD, &[]);
            out.put_u64_le(*seq);
            out.put_u64_le(*at_ms);
            flush(&mut out, USERS_SECTION_BYTES)?;
        }
        flush(&mut out, 1)
    }

    /// Adds the records of one part. No seq may be above `last_position`.
    pub(crate) fn decode(&mut self, part: Bytes, last_position: u64) -> Result<(), DecodeError> {
        let reader = &mut ByteReader::new(part);
        let mut old_revocations = Vec::new();
        while reader.remaining() > 0 {
            let at = reader.offset();
            let kind = reader.u8()?;
            let user = reader.bytes_with_u8_len()?;
            let bucket = self.bucket_mut(&user);
            let name = user[..].into();
            let is_valid = match kind {
                LIST => bucket.lists.insert(name, Arc::new(decode_list(reader)?)).is_none(),
                RECIPIENTS => {
                    let hashes = reader.list(4, ByteReader::u32)?;
                    hashes.is_sorted()
                        && bucket.recipients.insert(name, RecipientSet(hashes)).is_none()
                }
                DEBTS => bucket.paid_at_ns.insert(name, reader.varints()?).is_none(),
                LEDGER => {
                    let mailbox = (reader.u16()?, reader.u8()?);
                    let ledger = decode_ledger(reader)?;
                    ledger.last_seq() <= last_position
                        && bucket.ledgers.entry(name).or_default().insert(mailbox, ledger).is_none()
                }
                REPORT => {
                    let id = reader.array()?;
                    let at_ms = reader.u64()?;
                    let len = reader.count(1)?;
                    self.add_report(&user, id, &reader.bytes(len)?, at_ms) == CommandStatus::Ok
                }
                DISCARD => {
                    let seq = reader.u64()?;
                    let at_ms = reader.u64()?;
                    Arc::make_mut(&mut self.discard_times).push_back((seq, at_ms));
                    seq <= last_position
                }
                OLD_REVOCATIONS => {
                    old_revocations.push((user, OldRevocations::decode_user(reader)?));
                    true
                }
                tag => return Err(DecodeError::Tag { what: "access record", tag, at }),
            };
            if !is_valid {
                return Err(DecodeError::Range { what: "access record", at });
            }
        }
        for users in old_revocations.chunk_by(|a, b| bucket_of(&a.0) == bucket_of(&b.0)) {
            if !self.bucket_mut(&users[0].0).old_revocations.fill(users) {
                return Err(DecodeError::Range { what: "old revocations", at: reader.offset() });
            }
        }
        Ok(())
    }
}

impl AccessBucket {
    fn encode(&self, out: &mut BytesMut) {
        for (user, list) in &self.lists {
            begin_record(out, LIST, user);
            out.put_u64_le(list.version);
            out.put_u8(list.policy.to_u8());
            out.put_u32_le(list.budget_factor);
            put_count(out, list.entries.len());
            for (other, marks) in &list.entries {
                put_bytes_with_u8_len(out, other);
                out.put_u8(marks.0);
            }
        }
        for (user, RecipientSet(hashes)) in &self.recipients {
            begin_record(out, RECIPIENTS, user);
            put_count(out, hashes.len());
            for hash in hashes.iter() {
                out.put_u32_le(*hash);
            }
        }
        for (user, paid_at_ns) in &self.paid_at_ns {
            begin_record(out, DEBTS, user);
            for at_ns in paid_at_ns.iter() {
                put_varint(out, *at_ns);
            }
        }
        for (user, ledgers) in &self.ledgers {
            for ((device, kind), ledger) in ledgers {
                begin_record(out, LEDGER, user);
                out.put_u16_le(*device);
                out.put_u8(*kind);
                put_count(out, ledger.len());
                for entry in ledger.entries() {
                    out.put_u64_le(entry.seq);
                    out.put_u32_le(entry.sender);
                    out.put_u32_le(entry.body_bytes);
                }
            }
        }
        self.old_revocations.encode(out, |out, user| begin_record(out, OLD_REVOCATIONS, user));
    }
}

fn decode_list(reader: &mut ByteReader) -> Result<AccessList, DecodeError> {
    let mut list = AccessList::default();
    list.version = reader.u64()?;
    list.policy = AccessPolicy::decode(reader)?;
    list.budget_factor = reader.u32()?;
    for _ in 0..reader.count(2)? {
        list.set_marks(&reader.bytes_with_u8_len()?, AccessMarks(reader.u8()?));
    }
    Ok(list)
}

fn decode_ledger(reader: &mut ByteReader) -> Result<SenderLedger, DecodeError> {
    let mut ledger = SenderLedger::default();
    for _ in 0..reader.count(8 + 4 + 4)? {
        let at = reader.offset();
        let seq = reader.u64()?;
        if seq <= ledger.last_seq() {
            return Err(DecodeError::Range { what: "seq in a ledger", at });
        }
        let sender = reader.u32()?;
        let body_bytes = reader.u32()?;
        ledger.push(LedgerEntry { seq, sender, body_bytes });
    }
    Ok(ledger)
}
