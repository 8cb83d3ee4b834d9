//! Follows the lease of a gateway, and the events of each of its incarnations.

use std::sync::Arc;

use switchboard_engine::{directory::ConnectionEnd, internal::directory_backend::ConnectionTable};
use tokio::sync::watch;

use super::{Incarnation, RemoteGateway, event_source::keep_following_events};
use crate::registration::{Lease, Registration};

/// Closes the gateway when the task ends, also with its runtime.
struct GatewayCloser {
    table: Arc<ConnectionTable>,
    incarnation: watch::Sender<Option<Incarnation>>,
}

impl Drop for GatewayCloser {
    fn drop(&mut self) {
        self.incarnation.send_replace(None);
        self.table.close();
    }
}

/// The task ends when the gateway is closed and has deregistered, or when the client stops.
pub(super) fn start(
    gateway: RemoteGateway,
    registration: Registration,
    incarnation: watch::Sender<Option<Incarnation>>,
) {
    let closer = GatewayCloser { table: gateway.table.clone(), incarnation };
    let core = gateway.store.client.core().clone();
    let _entered = core.runtime.enter();
    core.options.tasks.tracked_by(&core.gateway_tasks).start_borrowing(
        "gateway_events",
        (gateway, Some(registration), closer),
        |(gateway, registration, closer)| Box::pin(run(gateway, registration, &closer.incarnation)),
    );
}

async fn run(
    gateway: &RemoteGateway,
    registration: &mut Option<Registration>,
    published: &watch::Sender<Option<Incarnation>>,
) {
    let Some(lease) = registration.as_ref().map(Registration::lease) else { return };
    tokio::select! {
        biased;
        () = gateway.store.client.core().stopped() => return,
        () = gateway.table.wait_until_closed() => {}
        () = follow_lease(gateway, lease, published) => return,
    }
    published.send_replace(None);
    if let Some(registration) = registration.take() {
        registration.deregister().await;
    }
}

async fn follow_lease(
    gateway: &RemoteGateway,
    mut lease: watch::Receiver<Lease>,
    published: &watch::Sender<Option<Incarnation>>,
) {
    loop {
        // If this task starts again after a panic, the gateway is already registered.
        let known = *published.borrow();
        let incarnation = match known {
            Some(incarnation) => incarnation,
            None => match lease.wait_for(Lease::is_held).await {
                Ok(held) => (held.gateway_id, held.incarnation),
                Err(_) => return,
            },
        };
        published.send_replace(Some(incarnation));
        let has_ended =
            |it: &Lease| !it.is_held() || (it.gateway_id, it.incarnation) != incarnation;
        tokio::select! {
            _ = lease.wait_for(has_ended) => {}
            () = keep_following_events(gateway, incarnation) => {}
        }
        // In this order, no claim of the old incarnation belongs to a connection that stays open.
        published.send_replace(None);
        gateway.table.end_all(ConnectionEnd::LeaseLost);
    }
}
