//! Recorded histories of clients, and a check whether they are linearizable. For tests only.
//!
//! A history is linearizable if a single server, processing one operation at a time, could have
//! given the same outcomes. Simulated clusters and tests with real processes record histories, and
//! check them with [`check_linearizability`].
//!
//! The model consists of the session and the mailbox of one user. Users share no state, so the
//! history of each user is checked separately. This keeps the search short. [`values`] does the same
//! for each key of the key-value store.
//!
//! ```
//! use switchboard_histories::{
//!     History, Linearizability, ClientOutcome, ClientAction, check_linearizability,
//! };
//!
//! let mut history = History::default();
//! let enqueue = history.invoke(0, ClientAction::Enqueue { message: 7 });
//! history.finish(enqueue, ClientOutcome::Enqueued { seq: 40, prev_seq: 0, session: None });
//! let fetch = history.invoke(0, ClientAction::Fetch);
//! // The fetch misses a message that was stored before it began.
//! history.finish(fetch, ClientOutcome::Fetched { messages: Vec::new() });
//! assert!(matches!(check_linearizability(&history, 0), Linearizability::Violated(_)));
//! ```

#![forbid(unsafe_code)]

#[cfg(feature = "grpc")]
pub mod grpc_client;
mod history;
mod linearizability;
mod user_model;
pub mod values;

pub use history::{ClientAction, ClientOutcome, History, Operation};
pub use linearizability::{Linearizability, check_linearizability};
