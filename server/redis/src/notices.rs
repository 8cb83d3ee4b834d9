//! What a step leaves for its client's node to do after the commit.
//!
//! Notices stand before the reply to their step. So they are forwarded and remembered with it, and
//! take effect once, however often the step has run.

use bytes::{Bytes, BytesMut};

use crate::replies::{ReplyWriter, take_bulk, take_line};

/// Begins each notice, and no reply to a step. The number of the kind follows, and two bulk strings.
const NOTICE_MARK: &[u8] = b">";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoticeKind {
    /// A channel and a message.
    Publication = 2,
    /// The same, for a sharded channel.
    ShardPublication = 3,
    /// A command that a script has called, and its error.
    Refusal = 4,
}

pub(crate) struct Notice {
    pub(crate) kind: NoticeKind,
    pub(crate) subject: Bytes,
    pub(crate) text: Bytes,
}

impl Notice {
    pub(crate) fn is_next(rest: &[u8]) -> bool {
        rest.starts_with(NOTICE_MARK)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.extend_from_slice(NOTICE_MARK);
        out.extend_from_slice(&[b'0' + self.kind as u8, b'\r', b'\n']);
        ReplyWriter::resp2(out).put_bulk(Some(&self.subject));
        ReplyWriter::resp2(out).put_bulk(Some(&self.text));
    }

    /// Removes the next notice. `None` if its kind is unknown.
    pub(crate) fn take(rest: &mut Bytes) -> Option<Self> {
        use NoticeKind::{Publication, Refusal, ShardPublication};
        let (_, number) = take_line(rest);
        let subject = take_bulk(rest);
        let text = take_bulk(rest);
        let kind =
            [Publication, ShardPublication, Refusal].into_iter().find(|it| *it as i64 == number)?;
        Some(Self { kind, subject, text })
    }
}
