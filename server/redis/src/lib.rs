//! The Redis port of a store node, for the commands that session libraries use (`docs/redis.md`).
//!
//! ```text
//!  listener ─▶ connection ─ bytes ─▶ parser ─ words ─▶ commands/   one file for each family
//!                  ▲                                      │ steps, in a plan
//!                  ├─────────────── replies ◀──────── execution/ ─▶ lua/
//!                  │                                      ▼
//!                  └─ server/channels ◀─ key_events ◀─ the node's values
//! ```
//! `session` is the state of one connection, and `server` what all of them share. `dump` has the
//! payloads of `DUMP` and `RESTORE`.

#![forbid(unsafe_code)]

mod commands;
mod connection;
mod dump;
mod execution;
mod glob;
mod key_events;
pub mod limits;
mod listener;
mod lua;
mod parser;
mod replies;
mod reply;
mod results;
mod server;
mod session;
mod writes;

pub use self::{
    dump::DumpedValue,
    listener::RespListener,
    lua::{LuaScript, ScriptInput},
    parser::{ParsedCommand, RespParser, RespSyntaxError},
    reply::{RespError, RespReply},
};
