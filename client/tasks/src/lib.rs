//! Starts the tasks and threads that outlive a request, so that none of them ends unnoticed.
//!
//! ```text
//!  run ─ panic ─▶ alarm ─▶ recover ─▶ pause ─▶ run again
//!                   └─▶ an essential task, five times in a row: it is stuck, and its server may stop
//! ```
//! This crate never ends a process, and installs no panic hook. The program's hook sees each panic
//! first, and prints its message. The alarm has only the name of the task, because a message can quote
//! the data of clients.
//!
//! The task of one request or connection is spawned directly, because its client sees it fail.
//!
//! Rejected: `panic = "abort"` would end the program that contains a node. It would also let one
//! value stop each node that reads it.

#![forbid(unsafe_code)]

mod background_tasks;
mod panics;
mod threads;

pub use self::{
    background_tasks::{BackgroundTasks, StuckTask},
    panics::TASK_ALARM_DURATION,
    threads::start_thread,
};
