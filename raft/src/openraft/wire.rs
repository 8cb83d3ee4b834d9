//! The wire format of requests and responses between replicas.
//!
//! ```text
//! request    version 1 | kind u8 | body
//!   1 append            vote | log id? (previous) | log id? (committed) | entries u32 | entries
//!       entry           term u64 | index u64 | kind u8 | length u32 | payload
//!                       kind: 0 blank, 1 commands (engine), 2 membership (codec)
//!   2 vote              vote | log id? | transfer u8
//!   3 pre-vote          as vote
//!   4 transfer leader   vote | to u64 | log id?
//!   5 clock
//!   6 may drop replica  node u64
//!   7 is new replica
//! response   version 1 | kind u8 | body
//!   1 appended                       2 partly appended: log id?
//!   3 conflict                       4 higher vote: vote
//!   5 vote: vote | granted u8 | log id?
//!   6 transfer accepted              7 transfer refused, vote changed: vote | vote
//!   8 transfer refused, log not flushed: log id? | log id?
//!   9 clock: Unix ms u64            10 may drop replica: u8
//!  11 is new replica: u8
//! vote       term u64 | node u64 | committed u8
//! log id?    0, or 1 | term u64 | index u64
//! ```
//! Integers are little-endian. A decoded entry is a slice of the message, so it reaches the log
//! without a copy.

use bytes::{BufMut, BytesMut};
use switchboard_engine::codec::ByteReader;
use switchboard_engine::{DecodeError, LogId};

use super::convert::{to_engine, to_raft};
use super::types::RaftLogId;

mod request;
mod response;

pub(crate) use request::{put_entry, read_engine_entry};

const VERSION: u8 = 1;
/// Maximum encoded size of a message, not counting its entries.
const HEADER_BYTES_MAX: usize = 64;

fn put_log_id(out: &mut BytesMut, log_id: Option<RaftLogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id.as_ref().map(to_engine) {
        out.put_u64_le(log_id.term);
        out.put_u64_le(log_id.index);
    }
}

fn read_log_id(reader: &mut ByteReader) -> Result<Option<RaftLogId>, DecodeError> {
    if !reader.bool("presence of a log id")? {
        return Ok(None);
    }
    let term = reader.u64()?;
    let index = reader.u64()?;
    Ok(Some(to_raft(LogId { term, index })))
}
