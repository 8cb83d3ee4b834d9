//! Gives each connection a server of tonic, on the event loop of its socket. tonic spawns the tasks
//! of a connection where its server runs, and closes connections gracefully only with their server.

use std::{collections::HashMap, convert::Infallible, future::pending, pin::pin, sync::Arc};

use futures::{Stream, StreamExt as _, stream};
use tokio::{runtime, task::JoinSet};
use tokio_util::{either::Either, sync::CancellationToken};
use tonic::transport::{Error, Server};

use super::{
    connection::ServedConnection, dispatch::Dispatcher, incoming::AcceptedConnection,
    outage::ClientConnection,
};
use crate::{
    Readiness,
    budget::{ClientAccount, ClientBudget},
    event_loops,
};

pub(super) struct ConnectionServers {
    pub(super) server: Server,
    pub(super) dispatcher: Dispatcher,
    pub(super) budget: Option<Arc<ClientBudget>>,
    pub(super) readiness: Readiness,
    pub(super) shutdown: CancellationToken,
}

impl ConnectionServers {
    /// Serves until `shutdown` is cancelled and all calls have ended.
    pub(super) async fn serve(
        self,
        incoming: impl Stream<Item = (runtime::Id, AcceptedConnection)>,
    ) -> Result<(), Error> {
        let event_loops: HashMap<_, _> = event_loops::all()
            .into_iter()
            .map(|event_loop| (event_loop.id(), event_loop))
            .collect();
        let server_end = CancellationToken::new();
        let _ends_connections_on_drop = server_end.clone().drop_guard();
        let mut servers = JoinSet::new();
        {
            // The end of this block closes the listener.
            let mut incoming = pin!(incoming);
            loop {
                tokio::select! {
                    biased;
                    () = self.shutdown.cancelled() => break,
                    Some(ended) = servers.join_next() => ended.unwrap_or(Ok(()))?,
                    Some((event_loop, connection)) = incoming.next() => {
                        let serving = self.serve_connection(connection, &server_end);
                        servers.spawn_on(serving, &event_loops[&event_loop]);
                    }
                }
            }
        }
        while let Some(ended) = servers.join_next().await {
            ended.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn serve_connection(
        &self,
        mut accepted: AcceptedConnection,
        server_end: &CancellationToken,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let is_socket = matches!(accepted.stream, Either::Left(_));
        let client = is_socket.then(|| ClientConnection::new(&self.readiness));
        accepted.caller.connection.clone_from(&client);
        let end = server_end.child_token();
        if is_socket && let Some(budget) = &self.budget {
            let name = format!("gRPC client {}", accepted.caller.name().unwrap_or("in plain text"));
            let end = end.clone();
            accepted.caller.account = Some(ClientAccount::open(budget, name, move || end.cancel()));
        }
        let closing = self.shutdown.child_token();
        let connection = ServedConnection::new(accepted, &end, closing.clone().drop_guard());
        let unwanted = async move {
            match client {
                Some(client) => client.wait_until_unwanted().await,
                None => pending().await,
            }
        };
        let close = async move {
            closing.run_until_cancelled(unwanted).await;
        };
        // The server would close its connection at the end of this stream.
        let only_connection =
            stream::iter([Ok::<_, Infallible>(connection)]).chain(stream::pending());
        let server = self.server.clone();
        server.serve_with_incoming_shutdown(self.dispatcher.clone(), only_connection, close)
    }
}
