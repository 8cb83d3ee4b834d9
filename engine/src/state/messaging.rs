//! The messenger's part of the state.
//!
//! | module | content |
//! |---|---|
//! | `sessions` | claim, release, unregister, revoke and sweep; session look-ups |
//! | `revocations` | the recent revocations of login tokens |
//! | `mailboxes` | enqueue, acknowledge and purge; mailbox reads |
//! | `access` | who may write to a user; budgets, shares of a mailbox, reports and old revocations |
//! | `expiry` | drops expired messages |
//! | `dedup` | recognises repeated message ids |
//! | `device_keys` | the public keys of devices |
//! | `device_rules` | which devices a user has, and which of them get a message |
//! | `history` | what a device has acknowledged or lost |
//! | `users` | the data of one user: devices, sessions and queued messages |
//! | `user_map` | all users of a shard; session look-ups without a lock |

pub(super) mod access;
pub(super) mod bare_map;
pub(super) mod dedup;
pub(super) mod device_keys;
mod device_rules;
pub(super) mod expiry;
pub(super) mod history;
pub(super) mod mailboxes;
pub(super) mod revocations;
pub(super) mod sessions;
pub(super) mod user_map;
pub(super) mod users;
