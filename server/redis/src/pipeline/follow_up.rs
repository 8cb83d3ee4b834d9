//! Acts on the notices that stand before the reply to a step.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use switchboard_engine::parse_integer;

use crate::{
    RespReply,
    notices::{Notice, NoticeKind},
    replies::{ReplyWriter, split_array},
    server::RespServer,
    step::{RespStep, Transaction},
};

/// Returns the reply without its notices. Publications are among them only if no leader has sent them.
pub(super) async fn follow_notices(
    server: Arc<RespServer>,
    step: Arc<RespStep>,
    mut reply: Bytes,
) -> Bytes {
    let (publications, mut notices): (Vec<_>, Vec<_>) =
        Notice::take_all(&mut reply).into_iter().partition(Notice::is_publication);
    if !publications.is_empty() {
        let counts = server.publish(&publications).await;
        notices.extend(publications.iter().zip(counts).map(|(it, count)| it.to_receivers(count)));
    }
    let mut receivers = BTreeMap::new();
    for Notice { kind, subject, text } in notices {
        if kind == NoticeKind::Refusal {
            server.stats.count_in_script(&subject, &text);
        } else {
            receivers.insert((kind, subject), parse_integer(&text).unwrap_or(0));
        }
    }

    // A `PUBLISH` in a transaction has answered 0, because its receivers were unknown.
    let mut out = BytesMut::new();
    let items = match &*step {
        RespStep::Single(_) => vec![reply],
        RespStep::Transaction(Transaction { calls, .. }) if reply.starts_with(b"*") => {
            ReplyWriter::resp2(&mut out).put_array_head(calls.len());
            split_array(reply, calls.len()).collect()
        }
        RespStep::Transaction(_) => return reply,
    };
    for (call, item) in step.calls().iter().zip(items) {
        let channel = call.to_publication().map(|it| (it.receivers_kind(), it.subject));
        match channel.and_then(|channel| receivers.get(&channel)) {
            Some(count) => ReplyWriter::resp2(&mut out).put(&RespReply::Integer(*count)),
            None => out.extend_from_slice(&item),
        }
    }
    out.freeze()
}
