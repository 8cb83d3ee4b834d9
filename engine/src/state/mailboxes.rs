//! Mailbox commands and reads: messages are enqueued, acknowledged, purged and fetched.
//!
//! The queue itself is [`Mailbox`](crate::state::users::Mailbox).

mod acknowledge;
mod enqueue;
mod read;

pub use read::MailboxStat;
