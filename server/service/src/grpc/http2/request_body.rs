//! The bodies of requests. Unread frames take about as much memory as their bytes.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tonic::body::Body;

/// A frame of this size is kept as it is. Smaller ones are copied together.
const LARGE_FRAME_BYTES: usize = 1 << 10;
/// The most bytes of small frames that are copied into one piece.
const PIECE_BYTES_MAX: usize = 16 << 10;

/// The requests of a connection that a handler may still read.
#[derive(Default)]
pub(super) struct OpenRequests(Vec<Weak<Mutex<UnreadFrames>>>);

impl OpenRequests {
    pub(super) fn add(&mut self, stream: RecvStream) -> Body {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|request| request.strong_count() > 0);
            // Room for as many again keeps this search rare.
            self.0.reserve(self.0.len());
        }
        let frames = Arc::new(Mutex::new(UnreadFrames {
            stream,
            pieces: VecDeque::new(),
            last_piece: BytesMut::new(),
            reader: Waker::noop().clone(),
        }));
        self.0.push(Arc::downgrade(&frames));
        Body::new(RequestBody(frames))
    }

    /// Takes all frames from `h2` that the handlers have not read.
    pub(super) fn pack_unread_frames(&mut self) {
        self.0.retain(|request| {
            let Some(frames) = request.upgrade() else { return false };
            frames.lock().pack();
            true
        });
    }
}

/// In the order of their arrival: `pieces`, `last_piece`, and the frames in `stream`.
struct UnreadFrames {
    stream: RecvStream,
    pieces: VecDeque<Bytes>,
    last_piece: BytesMut,
    /// The task that has last waited for a frame.
    reader: Waker,
}

impl UnreadFrames {
    fn pack(&mut self) {
        // `h2` keeps one waker for a stream, which must stay that of the reader. It repeats an end or
        // an error to the reader.
        let mut context = Context::from_waker(&self.reader);
        while let Poll::Ready(Some(Ok(frame))) = self.stream.poll_data(&mut context) {
            let is_large = frame.len() >= LARGE_FRAME_BYTES;
            let ends_piece = is_large || self.last_piece.len() + frame.len() > PIECE_BYTES_MAX;
            if ends_piece && !self.last_piece.is_empty() {
                self.pieces.push_back(std::mem::take(&mut self.last_piece).freeze());
            }
            if is_large {
                self.pieces.push_back(frame);
            } else {
                self.last_piece.extend_from_slice(&frame);
            }
        }
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if let Some(piece) = self.pieces.pop_front() {
            return Poll::Ready(Some(Ok(piece)));
        }
        if !self.last_piece.is_empty() {
            return Poll::Ready(Some(Ok(std::mem::take(&mut self.last_piece).freeze())));
        }
        let next = self.stream.poll_data(context);
        if next.is_pending() {
            self.reader.clone_from(context.waker());
        }
        next
    }

    /// Lets the client send this many further bytes.
    fn open_window(&mut self, bytes: usize) {
        // This fails only if the stream has ended, and has given its whole window back.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }
}

impl Drop for UnreadFrames {
    /// The response may go on, and the other calls need the connection's window.
    fn drop(&mut self) {
        let packed_bytes =
            self.pieces.iter().map(Bytes::len).sum::<usize>() + self.last_piece.len();
        if packed_bytes > 0 {
            self.open_window(packed_bytes);
        }
    }
}

/// The lock is held to take one piece, or to pack the frames of one turn.
struct RequestBody(Arc<Mutex<UnreadFrames>>);

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let mut frames = self.0.lock();
        let Some(data) = ready!(frames.poll_next(context)?) else { return Poll::Ready(None) };
        frames.open_window(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        let frames = self.0.lock();
        frames.pieces.is_empty() && frames.last_piece.is_empty() && frames.stream.is_end_stream()
    }
}
