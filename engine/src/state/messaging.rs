//! The messenger's part of the state.
//!
//! Sessions, logins, mailboxes and device keys share the records of the users. So each of these
//! subjects has a type that borrows the fields it needs, such as `ShardSessions`.
//!
//! | module | content |
//! |---|---|
//! | `sessions` | claim, release, unregister and sweep; session look-ups |
//! | `logins` | revoke and erase; checks whether a login token is revoked |
//! | `revocations` | the recent revocations of login tokens |
//! | `mailboxes` | enqueue, acknowledge and purge; expiry; mailbox reads |
//! | `access` | who may write to a user; budgets, shares of a mailbox, reports and old revocations |
//! | `dedup` | recognises repeated message ids |
//! | `device_keys` | the public keys of devices |
//! | `device_rules` | which devices a user has, and which of them get a message |
//! | `primary_logins` | the users whose primary device has logged in lately |
//! | `tabs` | shared connections: temporary devices that stand for the primary one |
//! | `history` | what a device has acknowledged or lost |
//! | `position_list` | a long list that snapshots share, for revocations and the senders of a mailbox |
//! | `users` | the data of one user: devices, sessions and queued messages |
//! | `user_map` | all users of a shard; session look-ups without a lock |

pub(super) mod access;
pub(super) mod dedup;
pub(super) mod device_keys;
pub(super) mod device_rules;
pub(super) mod history;
pub(super) mod logins;
pub(super) mod mailboxes;
mod position_list;
pub(super) mod primary_logins;
pub(super) mod revocations;
pub(super) mod sessions;
mod tabs;
pub(super) mod user_map;
pub(super) mod users;
