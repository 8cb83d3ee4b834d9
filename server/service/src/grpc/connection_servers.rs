//! Serves each connection on the event loop of its socket, and ends it when it is due.

use std::{collections::HashMap, future::pending, pin::pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _};
use tokio::{runtime, task::JoinSet, time::sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::debug;

use super::{
    dispatch::Dispatcher,
    http2::{Http2Server, Http2Settings, ReadMeter},
    incoming::AcceptedConnection,
    outage::ClientConnection,
    served_connection::ServedConnection,
};
use crate::{
    Readiness,
    budget::{ClientAccount, ClientBudget},
    event_loops,
};

/// How long calls in flight may take to end after the caller's certificate has expired.
const EXPIRED_CALLS_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) struct ConnectionServers {
    pub(super) settings: Http2Settings,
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
    ) {
        let event_loops: HashMap<_, _> = event_loops::all()
            .into_iter()
            .map(|event_loop| (event_loop.id(), event_loop))
            .collect();
        let mut servers = JoinSet::new();
        {
            // The end of this block closes the listener.
            let mut incoming = pin!(incoming);
            loop {
                tokio::select! {
                    biased;
                    () = self.shutdown.cancelled() => break,
                    Some(_) = servers.join_next() => {}
                    Some((event_loop, connection)) = incoming.next() => {
                        servers.spawn_on(self.serve_connection(connection), &event_loops[&event_loop]);
                    }
                }
            }
        }
        while servers.join_next().await.is_some() {}
    }

    /// Dropping the future closes the connection.
    fn serve_connection(
        &self,
        mut accepted: AcceptedConnection,
    ) -> impl Future<Output = ()> + Send + use<> {
        let spare_slot = accepted.admission.as_ref().map(|it| it.spare_slot().cloned());
        let client = spare_slot.map(|spare| ClientConnection::new(&self.readiness, spare));
        accepted.caller.connection.clone_from(&client);
        let certificate_life = accepted.caller.remaining_certificate_life();
        let cut = CancellationToken::new();
        if client.is_some()
            && let Some(budget) = &self.budget
        {
            let name = format!("gRPC client {}", accepted.caller.name().unwrap_or("in plain text"));
            let cut = cut.clone();
            accepted.caller.account = Some(ClientAccount::open(budget, name, move || cut.cancel()));
        }
        let close = self.shutdown.child_token();
        let supervision = supervise(client, certificate_life, close.clone());
        let server =
            Http2Server::new(self.settings, self.dispatcher.clone(), accepted.caller.clone());
        let ping_interval = self.settings.ping_interval;
        let serving = async move {
            let meter = ReadMeter::new();
            let stream = ServedConnection::new(accepted, &meter, ping_interval);
            if let Err(error) = server.serve(stream, &meter, close).await {
                debug!(%error, "gRPC connection failed");
            }
        };
        async move {
            // In a task of its own, a read does not poll the supervision.
            let serving = AbortOnDropHandle::new(tokio::spawn(serving));
            tokio::select! {
                biased;
                () = supervision => {}
                () = cut.cancelled() => {}
                _ = serving => {}
            }
        }
    }
}

/// Cancels `close` to send HTTP/2's GOAWAY, after which calls in flight go on. Returns when they
/// must end too.
///
/// The life of a certificate is measured from the handshake. So a system clock that jumps does not
/// cut a node off from its cluster.
async fn supervise(
    client: Option<Arc<ClientConnection>>,
    certificate_life: Duration,
    close: CancellationToken,
) {
    let Some(client) = client else { return pending().await };
    let close_if_unwanted = async {
        client.wait_until_unwanted().await;
        close.cancel();
        pending().await
    };
    let close_at_expiry = async {
        sleep(certificate_life).await;
        close.cancel();
        sleep(EXPIRED_CALLS_TIME_MAX).await;
    };
    tokio::select! {
        () = close_if_unwanted => {}
        () = close_at_expiry => {}
        () = client.wait_for_dismissal() => {}
    }
}
