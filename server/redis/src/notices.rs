//! What a step leaves to be done after its commit.
//!
//! Notices stand before the reply to their step. So they are forwarded and remembered with it, and
//! take effect once, however often the step has run. The leader takes the publications out and sends
//! them, unless it or the client's node is of release 0.5.0.

use bytes::{Bytes, BytesMut};
use switchboard_api::v1::tell_clients_request::{self, News};

use crate::replies::{ReplyWriter, take_bulk, take_line};

/// Begins each notice, and no reply to a step. The number of the kind follows, and two bulk strings.
const NOTICE_MARK: &[u8] = b">";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NoticeKind {
    /// A channel and a message.
    Publication = 2,
    /// The same, for a sharded channel.
    ShardPublication = 3,
    /// A command that a script has called, and its error.
    Refusal = 4,
    /// A channel, and the receivers of a publication that has been sent.
    Receivers = 5,
    /// The same, for a sharded channel.
    ShardReceivers = 6,
}

#[derive(Clone)]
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

    pub(crate) fn is_publication(&self) -> bool {
        matches!(self.kind, NoticeKind::Publication | NoticeKind::ShardPublication)
    }

    /// The notice must be a publication, here and in the next two functions.
    pub(crate) fn to_news(&self) -> News {
        let publication = tell_clients_request::Publication {
            channel: self.subject.clone(),
            message: self.text.clone(),
        };
        match self.kind {
            NoticeKind::ShardPublication => News::ShardPublication(publication),
            _ => News::Publication(publication),
        }
    }

    pub(crate) fn receivers_kind(&self) -> NoticeKind {
        match self.kind {
            NoticeKind::ShardPublication => NoticeKind::ShardReceivers,
            _ => NoticeKind::Receivers,
        }
    }

    pub(crate) fn to_receivers(&self, count: u64) -> Self {
        Self {
            kind: self.receivers_kind(),
            subject: self.subject.clone(),
            text: count.to_string().into(),
        }
    }

    /// Removes all notices before a reply, and returns those of a known kind.
    pub(crate) fn take_all(rest: &mut Bytes) -> Vec<Self> {
        std::iter::from_fn(|| Self::is_next(rest).then(|| Self::take(rest))).flatten().collect()
    }

    /// Removes the next notice. `None` if its kind is unknown.
    fn take(rest: &mut Bytes) -> Option<Self> {
        use NoticeKind::{Publication, Receivers, Refusal, ShardPublication, ShardReceivers};
        let (_, number) = take_line(rest);
        let subject = take_bulk(rest);
        let text = take_bulk(rest);
        let kind = [Publication, ShardPublication, Refusal, Receivers, ShardReceivers]
            .into_iter()
            .find(|it| *it as i64 == number)?;
        Some(Self { kind, subject, text })
    }
}
