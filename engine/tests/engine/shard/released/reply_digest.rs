//! A digest of replies that does not depend on the names or the order of their fields.
//!
//! The recorder and the test share this file. Add no field to a reply that is already here, because
//! the recorded digests lack it.

use xxhash_rust::xxh3::Xxh3;

use super::{EnqueueReply, Reply, Session};

pub(super) fn digest_replies(replies: &[Reply]) -> u64 {
    let mut digest = ReplyDigest(Xxh3::new());
    for reply in replies {
        digest.add_reply(reply);
    }
    digest.0.digest()
}

struct ReplyDigest(Xxh3);

impl ReplyDigest {
    fn add(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.0.update(&number.to_le_bytes());
        }
    }

    fn add_sessions(&mut self, sessions: &[Session]) {
        self.add(&[sessions.len() as u64]);
        for it in sessions {
            self.0.update(&it.device.user);
            self.add(&[it.device.device.into(), it.gateway_id.into(), it.incarnation]);
            self.add(&[it.connection_id, it.epoch, it.connected_at_ms]);
        }
    }

    fn add_enqueued(&mut self, reply: &EnqueueReply) {
        self.add(&[reply.enqueued_at_ms, reply.expires_at_ms, reply.dropped.into()]);
        for it in &reply.stored {
            self.add(&[it.status as u64, it.device.into(), it.seq, it.prev_seq]);
        }
        self.add_sessions(&reply.sessions);
    }

    /// Adds a number for the variant of `reply`, and then its fields.
    fn add_reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Done(status) => self.add(&[1, *status as u64]),
            Reply::Claimed(it) => {
                self.add(&[2, it.status as u64, it.epoch, it.connected_at_ms]);
                self.add(&[it.tail, it.backlog, it.evicted_device.into()]);
                self.add_sessions(it.replaced.as_slice());
            }
            Reply::Released(it) => {
                self.add(&[3, it.status as u64]);
                self.add_sessions(it.session.as_slice());
            }
            Reply::Unregistered(it) => {
                self.add(&[4, it.status as u64, it.messages]);
                self.add_sessions(it.session.as_slice());
            }
            Reply::Revoked(it) => {
                self.add(&[5, it.status as u64, it.revoked_at_ms]);
                self.add_sessions(&it.sessions);
            }
            Reply::Erased(it) => {
                self.add(&[6, it.status as u64, it.devices.into(), it.messages]);
                self.add_sessions(&it.sessions);
            }
            Reply::Swept(it) => {
                let next_cursor = it.next_cursor.map_or(u64::MAX, u64::from);
                self.add(&[7, it.status as u64, it.sessions.into(), next_cursor]);
            }
            Reply::KeyClaimed(it) => {
                self.add(&[8, it.status as u64]);
                if let Some(key) = it.key {
                    self.add(&[key.published_at, key.one_time_key.map_or(u64::MAX, u64::from)]);
                    self.add(&[key.one_time_keys_left.into(), key.is_new.into()]);
                }
            }
            Reply::Enqueued(it) => {
                self.add(&[9, it.status as u64]);
                self.add_enqueued(it);
            }
            Reply::Acked(it) => self.add(&[10, it.status as u64, it.ack_floor, it.removed.into()]),
            Reply::Purged(it) => self.add(&[11, it.status as u64, it.messages, it.bytes]),
            Reply::Registered(it) => {
                self.add(&[12, it.status as u64, it.gateway_id.into(), it.incarnation]);
            }
            Reply::Ended(status) => self.add(&[13, *status as u64]),
            Reply::NotAllowed => self.add(&[14]),
            Reply::Value(it) => {
                self.add(&[15, it.outcome as u64, it.version, it.number.cast_unsigned()]);
            }
            Reply::Repeat(first) => {
                self.add(&[16]);
                self.add_reply(first);
            }
            Reply::TabRefused(refusal) => self.add(&[17, *refusal as u64]),
            Reply::EndedTabs { reply, sessions, .. } => {
                self.add(&[18]);
                self.add_reply(reply);
                self.add_sessions(sessions);
            }
        }
    }
}
