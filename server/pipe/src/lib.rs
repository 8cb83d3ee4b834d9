//! The [`Directory`](switchboard_engine::Directory) as lines of JSON on a pipe, for
//! `switchboard directory`. `docs/pipe.md` describes the lines.
//!
//! This crate only translates. The rules of sessions and mailboxes stay in the directory.
//!
//! ```text
//!                                  ┌─▶ a task for each connection ─┐
//! input ─▶ protocol ─▶ dispatcher ─┼─▶ a task for each watch ──────┼─▶ output
//!                                  └─▶ a task for each other call ─┘
//! ```
//! All tasks run on one thread, so they begin in the order of their lines. Other threads only read
//! and write bytes.
//!
//! This process renews the lease, so a frozen parent would keep its devices online. The process
//! therefore exits when its lines stay unread. A heartbeat would also notice a frozen parent that
//! gets no lines, but each gateway would have to answer it.

#![forbid(unsafe_code)]

mod connection;
mod connection_queues;
mod delayed_acks;
mod delivery;
mod descriptor;
mod dispatcher;
mod inbox;
mod input;
pub mod limits;
mod missed_deadlines;
mod output;
pub mod protocol;
mod server;
mod watch;
mod window;

pub use server::{PipeError, PipeServer};
