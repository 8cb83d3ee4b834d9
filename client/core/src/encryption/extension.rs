//! Further fields of an encoded `Content`. Release 0.2 ignores them.

use vodozemac::Ed25519PublicKey;

/// The first 16 bytes of a user key; empty for an unknown key.
pub(crate) type KeyPrefix = Vec<u8>;

pub(crate) fn key_prefix(key: Ed25519PublicKey) -> KeyPrefix {
    key.as_bytes()[..16].to_vec()
}

/// Its tags are also free in an encoded `LocalMessage`, so rows and the history have the stamp too.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Extension {
    #[prost(message, optional, tag = "12")]
    pub(crate) stamp: Option<Stamp>,
    /// Comes with a `Resend`, which may have no ids.
    #[prost(oneof = "Notice", tags = "13, 14, 15, 16, 17, 18, 22, 23, 24")]
    pub(crate) notice: Option<Notice>,
}

/// The place of a message in its *chain*: the messages of one device in one conversation.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Stamp {
    /// The id of the previous message; empty for the first one.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) previous: Vec<u8>,
    /// The recipient's key that the message was written for. Only the sender's devices get it.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) user_key: KeyPrefix,
    /// Whether the previous message was for another key. Then the recipient shows no gap for it.
    #[prost(bool, tag = "3")]
    pub(crate) is_first_for_key: bool,
    /// How often this device has repeated the message for the recipient. It is never sent.
    #[prost(uint32, tag = "4")]
    pub(crate) repeats: u32,
    /// When the previous message was written, Unix milliseconds; 0 if that is unknown.
    #[prost(uint64, tag = "5")]
    pub(crate) previous_at_ms: u64,
    /// What a report of a received message needs. The recipient sets it, and only the history passes
    /// it on.
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) proof: Vec<u8>,
    /// The seed with which `proof` also proves the file of the message.
    #[prost(bytes = "vec", tag = "15")]
    pub(crate) file_proof: Vec<u8>,
    /// How often the device that wrote the message has retried it after a failure.
    #[prost(uint32, tag = "7")]
    pub(crate) retries: u32,
    /// When the message disappears, by the servers' clock; 0: never. Until the timer has started,
    /// this is the earliest time, and only release 0.3 acts on it.
    #[prost(uint64, tag = "8")]
    pub(crate) expires_at_ms: u64,
    /// The timer that was in force for the writer. `None` for an amendment, and in a conversation
    /// that never had a timer.
    #[prost(message, optional, tag = "9")]
    pub(crate) timer: Option<TimerSetting>,
    /// Whether the timer of the message runs. Only the devices of the same user learn it.
    #[prost(bool, tag = "10")]
    pub(crate) has_timer_started: bool,
    /// True if the timer of a received message holds on all devices of the user. The timer of a
    /// tombstone does not: another device may have the text, unread.
    #[prost(bool, tag = "14")]
    pub(crate) is_timer_shared: bool,
    /// When the message left its device, by the servers' clock; 0 if the time of writing is close
    /// to that.
    #[prost(uint64, tag = "11")]
    pub(crate) sent_at_ms: u64,
    /// A random number that all messages of the chain have.
    #[prost(fixed32, tag = "12")]
    pub(crate) chain_id: u32,
    /// Higher than that of each earlier message of the chain; 0 in a message of release 0.3.
    #[prost(uint64, tag = "13")]
    pub(crate) rank: u64,
}

/// The change of a conversation's timer that is in force on a device.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TimerSetting {
    /// 0: messages stay.
    #[prost(uint32, tag = "1")]
    pub(crate) seconds: u32,
    /// The version of the change.
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    /// The id of the message that has made the change. It decides between equal versions.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) change_id: Vec<u8>,
}

impl Stamp {
    /// `None` unless the message disappears.
    pub(crate) fn life_ms(&self) -> Option<u64> {
        self.timer.as_ref().map(|it| u64::from(it.seconds) * 1_000).filter(|ms| *ms > 0)
    }

    /// The life of a disappearing message whose timer has not started.
    pub(crate) fn unstarted_life_ms(&self) -> Option<u64> {
        if self.has_timer_started { None } else { self.life_ms() }
    }

    /// When the timer has started, by the servers' clock; 0 if it has ended.
    pub(crate) fn timer_started_at_ms(&self) -> Option<u64> {
        if !self.has_timer_started {
            return None;
        }
        let life_ms = self.life_ms()?;
        Some(self.expires_at_ms.saturating_sub(life_ms))
    }

    /// Lets the timer run from this time of the servers, unless it has started earlier.
    pub(crate) fn start_timer(&mut self, at_ms: u64) {
        if let Some(life_ms) = self.life_ms() {
            let earliest_ms = self.timer_started_at_ms().unwrap_or(at_ms).min(at_ms);
            self.expires_at_ms = earliest_ms.saturating_add(life_ms);
            self.has_timer_started = true;
        }
    }

    /// Stops the timer, so that the other user gives the message its whole life.
    pub(crate) fn rewind_timer(&mut self, server_time_ms: u64) {
        self.has_timer_started = false;
        if let Some(life_ms) = self.unstarted_life_ms() {
            self.expires_at_ms = server_time_ms.saturating_add(life_ms);
        }
    }

    /// The previous message that a device should have. `is_own`: it is a device of the sender.
    pub(crate) fn previous_for(&self, is_own: bool) -> Option<[u8; 16]> {
        if self.is_first_for_key && !is_own {
            return None;
        }
        self.previous[..].try_into().ok()
    }
}

/// What devices tell each other about lost messages.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Notice {
    /// Asks for the ids of the messages before this one.
    #[prost(bytes, tag = "13")]
    AskEarlier(Vec<u8>),
    #[prost(message, tag = "14")]
    Earlier(EarlierMessages),
    #[prost(message, tag = "15")]
    Withdrawal(Withdrawal),
    /// Asks for the last message of each chain. `true`: the other device should ask in return.
    #[prost(bool, tag = "16")]
    AskHeads(bool),
    #[prost(message, tag = "17")]
    Heads(Heads),
    /// This device could not decrypt a request or a repeated message.
    #[prost(bool, tag = "18")]
    SessionLost(bool),
    /// For the other devices of the same user.
    #[prost(message, tag = "22")]
    Unblocks(Unblocks),
    /// The other device has written with an outdated timer. This one is in force.
    #[prost(message, tag = "23")]
    Timer(TimerSetting),
    /// For the other devices of the same user. Release 0.4 ignores it.
    #[prost(message, tag = "24")]
    TimerStarts(TimerStarts),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TimerStarts {
    #[prost(message, repeated, tag = "1")]
    pub(crate) starts: Vec<TimerStart>,
}

/// When the user has first seen a received message that disappears.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TimerStart {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) from_user: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) message_id: Vec<u8>,
    /// By the servers' clock; 0 if the timer has ended.
    #[prost(uint64, tag = "3")]
    pub(crate) at_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Unblocks {
    #[prost(message, repeated, tag = "1")]
    pub(crate) unblocks: Vec<Unblock>,
}

/// The end of a block.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Unblock {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) user: Vec<u8>,
    /// By the servers' clock.
    #[prost(uint64, tag = "2")]
    pub(crate) at_ms: u64,
    /// Whether the device was away, so that the block may have ended long before.
    #[prost(bool, tag = "3")]
    pub(crate) is_late: bool,
    /// The version of the access list at the device's last reading before the end; 0 if unknown.
    #[prost(uint64, tag = "4")]
    pub(crate) read_version: u64,
    /// The time of that reading.
    #[prost(uint64, tag = "5")]
    pub(crate) read_at_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EarlierMessages {
    /// A message and those before it, newest first, 16 bytes each.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) message_ids: Vec<u8>,
}

/// A message has failed or was cancelled, and will not come.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Withdrawal {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) message_id: Vec<u8>,
    /// Only for the sender's devices.
    #[prost(string, tag = "2")]
    pub(crate) reason: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Heads {
    #[prost(message, repeated, tag = "1")]
    pub(crate) heads: Vec<Head>,
    /// Only for devices of the same user. Release 0.8 ignores it.
    #[prost(message, repeated, tag = "2")]
    pub(crate) progress: Vec<Head>,
}

/// The last message of a chain. With `refusal` or `retries`, it is the last attempt to send any
/// message instead. With `state`, it says that any message was delivered or read.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Head {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) from_user: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) message_id: Vec<u8>,
    /// The other user of the conversation, as the device that has the message sees it.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) conversation: Vec<u8>,
    /// For the sender's devices: the message has failed for this reason.
    #[prost(string, optional, tag = "4")]
    pub(crate) refusal: Option<String>,
    #[prost(uint32, tag = "5")]
    pub(crate) retries: u32,
    /// A `MessageState`. It also tells who has written the message, so `from_user` is empty.
    #[prost(uint32, tag = "6")]
    pub(crate) state: u32,
}
