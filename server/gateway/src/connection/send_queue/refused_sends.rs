//! Keeps the order of the sends to a recipient after one of them was refused.
//!
//! Before the device learns of the refusal, it may write later sends. These are refused too, until
//! the device has repeated the first refused send.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Error, Send, error::Code},
    v1::ItemStatus,
};

use super::{ChatReply, SendReply};
use crate::limits::{LATER_SEND_RETRY_AFTER, REPEAT_GRACE, STORED_IDS_REMEMBERED_MAX};

/// Maximum number of recipients for which the device still has to repeat a refused send.
const REFUSED_RECIPIENTS_MAX: usize = 1_024;

/// A refused send that the device must repeat before any other send to the same recipient.
#[derive(Debug)]
struct AwaitedRepeat {
    message_id: Bytes,
    code: Code,
    message: &'static str,
    /// The earliest time at which the device should repeat the send.
    retry_at: Instant,
    /// If the device sends another message to the recipient after this time, the connection ends.
    deadline: Instant,
}

/// The ids of durable sends that the device may still repeat.
#[derive(Debug)]
struct StoredIds {
    message_ids: VecDeque<Bytes>,
    expires_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct RefusedSends {
    /// The awaited repeat for each recipient.
    awaited: BTreeMap<Bytes, AwaitedRepeat>,
    /// `None` while no repeats are expected, as on most connections.
    stored: Option<StoredIds>,
    /// True if the store's last answer was that its memory is full.
    is_memory_full: bool,
}

impl RefusedSends {
    pub(super) fn note_reply(&mut self, reply: ChatReply) {
        // A chat process gives this status to the sends that follow a refused one.
        if reply.status != ItemStatus::Unavailable {
            self.is_memory_full = reply.is_memory_full;
        }
    }

    fn explain(&self, code: Code) -> &'static str {
        match code {
            Code::RateLimited => "too many messages; send this one and later ones again",
            Code::Overloaded if self.is_memory_full => {
                "the store's memory is full; send this one and later ones again"
            }
            Code::Overloaded => "the servers are busy; send this one and later ones again",
            _ => "the servers cannot be reached; send this one and later ones again",
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.awaited.is_empty() && self.stored.is_none()
    }

    #[cfg(test)]
    pub(super) fn awaited_ids(&self) -> impl Iterator<Item = &Bytes> {
        self.awaited.values().map(|awaited| &awaited.message_id)
    }

    pub(super) fn knows(&self, send: &Send) -> bool {
        self.awaited.contains_key(&send.to_user) || self.is_stored(send)
    }

    fn is_stored(&self, send: &Send) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.message_ids.contains(&send.message_id))
    }

    /// Checks that `send` does not overtake a refused send. If it does, returns the reply for the
    /// device as the error.
    pub(super) fn check_order(&mut self, send: &Send, now: Instant) -> Result<(), SendReply> {
        let Some(awaited) = self.awaited.get(&send.to_user) else { return Ok(()) };
        if awaited.message_id == send.message_id {
            self.awaited.remove(&send.to_user);
            return Ok(());
        }
        if now >= awaited.deadline {
            // The device has given up the refused send, or has not received the refusal. A new
            // connection restores the order, because the device then begins with its oldest
            // unaccepted message.
            return Err(SendReply::Close(awaited.code));
        }
        let pause = awaited.retry_at.saturating_duration_since(now).max(LATER_SEND_RETRY_AFTER);
        Err(build_refusal_reply(send, awaited.code, awaited.message, pause))
    }

    /// Tells the device to repeat a send after `pause`. Until it has done so, later sends to the
    /// same recipient are refused.
    pub(super) fn refuse(
        &mut self,
        send: &Send,
        code: Code,
        pause: Duration,
        now: Instant,
    ) -> SendReply {
        if self.awaited.len() >= REFUSED_RECIPIENTS_MAX {
            return SendReply::Close(code);
        }
        let message = self.explain(code);
        // If the refused send is already durable, do not wait for the device to repeat it: no send
        // can overtake it, and the device may never repeat it.
        if !self.is_stored(send) {
            self.expect_repeats(now);
            let retry_at = now + pause;
            let user = Bytes::copy_from_slice(&send.to_user);
            self.awaited.entry(user).or_insert_with(|| AwaitedRepeat {
                message_id: Bytes::copy_from_slice(&send.message_id),
                code,
                message,
                retry_at,
                deadline: retry_at + REPEAT_GRACE,
            });
        }
        build_refusal_reply(send, code, message, pause)
    }

    /// Accepts sends to `user` again, even if the device has not repeated the refused send.
    pub(super) fn stop_awaiting_repeat(&mut self, user: &Bytes) {
        self.awaited.remove(user);
    }

    /// Starts to remember the ids of sends that become durable. Call this when the device is going
    /// to repeat sends that have no reply yet.
    pub(super) fn expect_repeats(&mut self, now: Instant) {
        let expires_at = now + REPEAT_GRACE;
        let none = || StoredIds { message_ids: VecDeque::new(), expires_at };
        self.stored.get_or_insert_with(none).expires_at = expires_at;
    }

    /// Remembers a durable send, if repeats are expected.
    pub(super) fn remember_stored(&mut self, message_id: &Bytes, now: Instant) {
        let Some(StoredIds { message_ids, expires_at }) = &mut self.stored else { return };
        *expires_at = now + REPEAT_GRACE;
        if message_ids.len() >= STORED_IDS_REMEMBERED_MAX {
            message_ids.pop_front();
        }
        message_ids.push_back(Bytes::copy_from_slice(message_id));
    }

    /// Forgets the ids of durable sends when the device can no longer repeat them.
    pub(super) fn forget_stored(&mut self, now: Instant) {
        self.stored.take_if(|stored| stored.expires_at <= now);
    }

    /// Returns when the remembered ids expire, so that [`RefusedSends::forget_stored`] drops them.
    pub(super) fn stored_expire_at(&self) -> Option<Instant> {
        self.stored.as_ref().map(|stored| stored.expires_at)
    }
}

fn build_refusal_reply(send: &Send, code: Code, message: &str, pause: Duration) -> SendReply {
    // Rounded up, so that a device that waits exactly this long is not too early.
    let retry_after_ms = pause.as_micros().div_ceil(1_000);
    SendReply::Error(Error {
        code: code.into(),
        message: message.to_owned(),
        retry_after_ms: u64::try_from(retry_after_ms).unwrap_or(u64::MAX).max(1),
        message_id: send.message_id.clone(),
    })
}
