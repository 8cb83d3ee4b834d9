//! Delays appends that only announce a commit, so that the next append with entries replaces them.
//!
//! openraft sends an append without entries at each commit if it has nothing else to send. Under
//! load the next entry follows at once and carries the same commit index. Half of all appends would
//! then be redundant, although an empty append costs both nodes as much as one with entries.
//!
//! An append without entries is therefore delayed by
//! [`COMMIT_NOTICE_WAIT`](crate::limits::COMMIT_NOTICE_WAIT). If another append follows within this
//! time, the delayed append is dropped. Followers then apply entries a little later. Proposals do
//! not wait longer, because the leader already knows of the commit. openraft accepts that a dropped
//! append gets no response, because the response to an append also covers the appends before it.
//!
//! Appends of the meta group are never delayed, because all nodes wait for the entries of this
//! group, for example to learn that a gateway's incarnation has ended. The last append of a stream
//! is not delayed either, because it may be a probe for the last matching log entry.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::stream::Stream;
use switchboard_engine::{GroupId, internal::META_GROUP};
use tokio::time::{Instant, Sleep};

use crate::limits::COMMIT_NOTICE_WAIT;

/// An append request. Tests have an implementation of their own.
pub(crate) trait AppendMessage {
    /// Whether the append carries entries. If not, the next append makes it redundant.
    fn has_entries(&self) -> bool;
}

/// A stream of appends without the redundant ones.
pub(crate) struct CoalescedAppends<S: Stream> {
    input: S,
    /// Whether appends without entries are delayed.
    is_enabled: bool,
    has_ended: bool,
    held: Option<S::Item>,
    /// Fires when the delayed append in `held` has to be sent.
    deadline: Pin<Box<Sleep>>,
}

impl<S: Stream> CoalescedAppends<S> {
    pub(crate) fn new(input: S, group: GroupId) -> Self {
        let deadline = Box::pin(tokio::time::sleep(COMMIT_NOTICE_WAIT));
        Self { input, is_enabled: group != META_GROUP, has_ended: false, held: None, deadline }
    }
}

impl<S> Stream for CoalescedAppends<S>
where
    S: Stream + Unpin,
    S::Item: AppendMessage + Unpin,
{
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        while !self.has_ended {
            match Pin::new(&mut self.input).poll_next(context) {
                Poll::Ready(Some(append)) if self.is_enabled && !append.has_entries() => {
                    // A newer append without entries does not extend the deadline. If it did, a
                    // steady stream of such appends would never be sent.
                    if self.held.replace(append).is_none() {
                        self.deadline.as_mut().reset(Instant::now() + COMMIT_NOTICE_WAIT);
                    }
                }
                Poll::Ready(Some(append)) => {
                    self.held = None;
                    return Poll::Ready(Some(append));
                }
                Poll::Ready(None) => self.has_ended = true,
                Poll::Pending => break,
            }
        }
        if self.held.is_some() && !self.has_ended {
            ready!(self.deadline.as_mut().poll(context));
        }
        match self.held.take() {
            Some(append) => Poll::Ready(Some(append)),
            None if self.has_ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::StreamExt;
    use futures::channel::mpsc;
    use futures::stream;

    use super::*;

    const SHARD_GROUP: GroupId = switchboard_engine::internal::group_of_shard(0);

    #[derive(Debug, PartialEq, Eq)]
    enum TestAppend {
        Entries(u32),
        CommitNotice(u32),
    }

    use TestAppend::{CommitNotice, Entries};

    impl AppendMessage for TestAppend {
        fn has_entries(&self) -> bool {
            matches!(self, Self::Entries(_))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_the_commit_notices_before_them() {
        let input =
            [Entries(1), CommitNotice(2), CommitNotice(3), Entries(4), Entries(5), CommitNotice(6)];
        let sent: Vec<_> = CoalescedAppends::new(stream::iter(input), SHARD_GROUP).collect().await;
        assert_eq!(sent, [Entries(1), Entries(4), Entries(5), CommitNotice(6)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_notice_without_successor_is_sent_at_its_deadline() {
        let (sender, receiver) = mpsc::unbounded();
        let mut appends = CoalescedAppends::new(receiver, SHARD_GROUP);
        for number in 0..3 {
            let start = Instant::now();
            sender.unbounded_send(CommitNotice(number)).unwrap();
            assert_eq!(appends.next().await, Some(CommitNotice(number)));
            assert_eq!(start.elapsed(), COMMIT_NOTICE_WAIT);
        }
        drop(sender);
        assert_eq!(appends.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_commit_notice_does_not_extend_the_deadline() {
        let (sender, receiver) = mpsc::unbounded();
        let mut appends = CoalescedAppends::new(receiver, SHARD_GROUP);
        let start = Instant::now();
        sender.unbounded_send(CommitNotice(1)).unwrap();
        let next = tokio::spawn(async move { (appends.next().await, start.elapsed()) });
        tokio::time::sleep(COMMIT_NOTICE_WAIT / 2).await;
        sender.unbounded_send(CommitNotice(2)).unwrap();
        let (next, elapsed) = next.await.unwrap();
        assert_eq!(next, Some(CommitNotice(2)));
        assert!(elapsed < COMMIT_NOTICE_WAIT * 3 / 2, "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notices_of_the_meta_group_are_sent_at_once() {
        let (sender, receiver) = mpsc::unbounded();
        let mut appends = CoalescedAppends::new(receiver, META_GROUP);
        let start = Instant::now();
        sender.unbounded_send(CommitNotice(1)).unwrap();
        assert_eq!(appends.next().await, Some(CommitNotice(1)));
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_commit_notice_of_a_stream_is_sent_at_once() {
        let start = Instant::now();
        let input = stream::iter([CommitNotice(1)]);
        let sent: Vec<_> = CoalescedAppends::new(input, SHARD_GROUP).collect().await;
        assert_eq!((sent, start.elapsed()), (vec![CommitNotice(1)], Duration::ZERO));
    }
}
