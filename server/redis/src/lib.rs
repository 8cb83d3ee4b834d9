//! What Redis clients expect beside the store: replies, Lua scripts, and dumped values.
//!
//! Nothing here knows of a store or a socket. The commands are in `switchboard-node`.

#![forbid(unsafe_code)]

mod dump;
mod limits;
mod reply;
mod scripts;

pub use self::dump::DumpedValue;
pub use self::reply::{RespError, RespReply};
pub use self::scripts::{LuaScript, ScriptInput};
