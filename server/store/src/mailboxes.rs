//! Serves requests to enqueue, fetch and acknowledge messages. The messages themselves are stored
//! by the engine, in `engine/src/state/mailboxes`.

mod ack;
mod changes;
pub(crate) mod deepest;
mod enqueue;
mod enqueue_stream;
mod fetch;
mod franking;
