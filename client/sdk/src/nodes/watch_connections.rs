//! The connections to one node that carry only watches. So watches take no stream of a call, and no
//! room in its window.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    rpc::{AnyMessage, WireMessage, client},
};
use switchboard_transport::{Endpoint, SharedConnection};
use tokio::runtime::Handle;
use tonic::{Request, Status, Streaming, client::Grpc, transport::Channel};

use crate::limits::{WATCH_WINDOW_BYTES, WATCHES_PER_CONNECTION};

pub(crate) struct WatchConnections {
    endpoint: Endpoint,
    /// The client's runtime. That of a watch's caller may end before the other watches.
    runtime: Handle,
    /// Each watch holds a reference to its connection. The lock is held to choose one.
    connections: Mutex<Vec<Arc<SharedConnection>>>,
}

impl WatchConnections {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        let endpoint = endpoint.stream_window(WATCH_WINDOW_BYTES);
        Self { endpoint, runtime: Handle::current(), connections: Mutex::default() }
    }

    /// Finds a connection with room for another watch, or adds one.
    pub(crate) fn take_slot(&self) -> WatchSlot {
        let mut connections = self.connections.lock();
        let has_room =
            |it: &&Arc<SharedConnection>| Arc::strong_count(it) <= WATCHES_PER_CONNECTION;
        let found = connections.iter().find(has_room).cloned();
        let connection = found.unwrap_or_else(|| {
            let _entered = self.runtime.enter();
            let added = Arc::new(SharedConnection::new(self.endpoint.clone()));
            connections.push(added.clone());
            added
        });
        connections.retain(|it| Arc::strong_count(it) > 1);
        WatchSlot(connection)
    }
}

/// The place of one watch on a connection.
pub(crate) struct WatchSlot(Arc<SharedConnection>);

impl WatchSlot {
    pub(crate) fn channel(&self) -> Channel {
        self.0.channel()
    }

    /// Opens a watch that has one request.
    pub(crate) async fn open<R: WireMessage>(
        self,
        path: &'static str,
        request: Request<AnyMessage>,
    ) -> Result<WatchStream<R>, Status> {
        let mut grpc = Grpc::new(self.channel()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let responses =
            client::open_stream::<_, R>(&mut grpc, path, request.map(Into::into)).await?;
        Ok(self.hold_for(responses.into_inner()))
    }

    pub(crate) fn hold_for<R>(self, responses: Streaming<R>) -> WatchStream<R> {
        WatchStream { responses, _slot: self }
    }
}

/// The responses of a watch.
pub(crate) struct WatchStream<R> {
    responses: Streaming<R>,
    _slot: WatchSlot,
}

impl<R> Stream for WatchStream<R> {
    type Item = Result<R, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.responses.poll_next_unpin(context)
    }
}
