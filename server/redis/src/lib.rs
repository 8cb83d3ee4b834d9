//! The Redis port of a store node, for the commands that session libraries use (`docs/redis.md`).
//!
//! ```text
//!  any node         listener ─▶ connection ─▶ parser ─▶ commands.rs ─ steps ─▶ pipeline ─▶ fallback
//!                                                                                │
//!  shard's leader   keyspace ◀─ commands/, lua/ ◀─ step ◀─ the executor ◀────────┘
//! ```
//! A command is a function in `commands/`, and a row in the table of `commands.rs`.
//! `session` is the state of one connection, and `server` what all of them share. `dump` has the
//! payloads of `DUMP` and `RESTORE`. `load` passes samples and slow commands to the node.

#![forbid(unsafe_code)]

mod commands;
mod connection;
mod dump;
mod fallback;
mod glob;
pub mod key_events;
mod keyspace;
pub mod limits;
mod listener;
mod load;
mod lua;
mod notices;
mod parser;
mod pipeline;
mod plan;
mod replies;
mod results;
mod server;
mod session;
mod step;

pub use self::{
    commands::{enable_executors, offers_command},
    dump::DumpedValue,
    listener::RespListener,
    lua::{LuaScript, ScriptInput},
    parser::{ParsedCommand, RespParser, RespSyntaxError},
    replies::{RespError, RespReply},
    server::{
        StepOrder,
        passwords::{RespPasswordError, RespPasswords},
    },
};
