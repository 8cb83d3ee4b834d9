//! Joins the replies to the parts of a command into an array, within the budget of all clients.

use bytes::{Bytes, BytesMut};
use switchboard_process::budget::{BudgetFull, Charge};

use crate::{
    RespError, RespReply,
    limits::RESP_BUFFER_BYTES,
    replies::{ReplyWriter, encode_error},
    server::RespServer,
};

pub(crate) struct ArrayBuilder<'a> {
    server: &'a RespServer,
    bytes: BytesMut,
    charge: Charge,
    /// The size with the items that were left out.
    wanted_bytes: usize,
    has_left_out: bool,
}

impl<'a> ArrayBuilder<'a> {
    pub(crate) fn new(server: &'a RespServer, len: usize) -> Self {
        let mut bytes = BytesMut::new();
        ReplyWriter::resp2(&mut bytes).put_array_head(len);
        let charge = Charge::new(&server.shared_account, 0);
        Self { server, bytes, charge, wanted_bytes: 0, has_left_out: false }
    }

    /// An error stands for an item that has no room. Its command has run nevertheless.
    pub(crate) fn push(&mut self, item: &[u8]) {
        self.wanted_bytes += item.len();
        if self.has_room_for(item) {
            self.bytes.extend_from_slice(item);
        } else {
            self.has_left_out = true;
            ReplyWriter::resp2(&mut self.bytes).put(&RespReply::Error(RespError::REPLY_TOO_LARGE));
        }
        self.charge.set_bytes(self.bytes.len());
    }

    fn has_room_for(&self, item: &[u8]) -> bool {
        let is_short = item.len() <= RespError::REPLY_TOO_LARGE.text().len();
        if is_short || self.wanted_bytes <= RESP_BUFFER_BYTES {
            return true;
        }
        !self.has_left_out
            && self.wanted_bytes <= self.server.reply_bytes_max()
            && self.server.store.budget.has_room_for(item.len())
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }

    /// Finishes the reply to a command without effect. It is refused as a whole if an item is missing.
    pub(crate) fn finish_read(self) -> Bytes {
        if !self.has_left_out {
            return self.finish();
        }
        let bytes_max = self.server.reply_bytes_max();
        if self.wanted_bytes <= bytes_max {
            return encode_error(RespError::new(format!("TRYAGAIN {BudgetFull}")));
        }
        encode_error(RespError::new(format!(
            "ERR the reply is too large: it has {} bytes, and this node's memory allows \
             {bytes_max}. Ask for fewer keys at once",
            self.wanted_bytes
        )))
    }
}
