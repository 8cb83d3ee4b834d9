//! Serves each connection on the event loop of its socket. tonic spawns the tasks of a connection
//! where its server runs, so each loop has a server.

use std::{collections::HashMap, convert::Infallible, pin::pin};

use futures::{Stream, StreamExt as _, stream};
use tokio::{runtime, sync::mpsc, task::JoinSet};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Error, Server};

use super::{connection::ServedConnection, dispatch::Dispatcher, incoming::AcceptedConnection};
use crate::{event_loops, limits::HANDSHAKES_MAX};

/// Serves until `shutdown` is cancelled and all calls have ended.
pub(super) async fn serve(
    server: Server,
    dispatcher: Dispatcher,
    incoming: impl Stream<Item = (runtime::Id, AcceptedConnection)>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let (mut inboxes, mut servers) = (HashMap::new(), JoinSet::new());
    let server_end = CancellationToken::new();
    let _ends_connections_on_drop = server_end.clone().drop_guard();
    for event_loop in event_loops::all() {
        let (inbox, mut connections) = mpsc::channel(HANDSHAKES_MAX);
        inboxes.insert(event_loop.id(), inbox);
        let connections = stream::poll_fn(move |context| connections.poll_recv(context));
        let end = server_end.clone();
        let serving = server.clone().serve_with_incoming_shutdown(
            dispatcher.clone(),
            connections.map(move |it| Ok::<_, Infallible>(ServedConnection::new(it, &end))),
            shutdown.clone().cancelled_owned(),
        );
        servers.spawn_on(serving, &event_loop);
    }
    let distribute = async {
        let mut incoming = pin!(incoming);
        while let Some((event_loop, connection)) = incoming.next().await {
            // Sending fails if that server has ended, which is noticed below.
            let _ = inboxes[&event_loop].send(connection).await;
        }
    };
    tokio::select! {
        biased;
        _ = shutdown.run_until_cancelled(distribute) => {}
        Some(ended) = servers.join_next() => if !shutdown.is_cancelled() {
            return ended.unwrap_or(Ok(()));
        },
    }
    while let Some(ended) = servers.join_next().await {
        ended.unwrap_or(Ok(()))?;
    }
    Ok(())
}
