//! Redirects all devices when this gateway has lost its lease. This happens before the store tells
//! other processes that the gateway is gone.

use std::sync::Arc;

use switchboard_api::device::v1::redirect::Reason;
use switchboard_sdk::Lease;
use tokio::sync::watch;
use tracing::{info, warn};

use super::drain_state::DrainState;
use crate::connection::ConnectionTable;

pub(crate) struct LeaseFollower {
    lease: watch::Receiver<Lease>,
    connections: Arc<ConnectionTable>,
    drain: Arc<DrainState>,
    /// Changes only after the redirect, so a restart of the task repeats an interrupted one.
    held_incarnation: Option<u64>,
}

impl LeaseFollower {
    pub(crate) fn new(
        lease: watch::Receiver<Lease>,
        connections: Arc<ConnectionTable>,
        drain: Arc<DrainState>,
    ) -> Self {
        Self { lease, connections, drain, held_incarnation: None }
    }

    /// Redirects the devices whenever the lease is lost. Returns when the registration ends.
    pub(crate) async fn run(&mut self) {
        let Self { lease, connections, drain, held_incarnation } = self;
        loop {
            let current = *lease.borrow_and_update();
            let incarnation = current.is_held().then_some(current.incarnation);
            if incarnation != *held_incarnation {
                if let Some(lost) = *held_incarnation {
                    // At shutdown, the gateway gives up its lease on purpose.
                    if !drain.is_shutting_down() {
                        warn!(incarnation = lost, connections = connections.len(), "lease lost");
                    }
                    connections.redirect_all(Reason::LeaseLost, |claimed_by| {
                        Some(claimed_by) != incarnation
                    });
                }
                if let Some(incarnation) = incarnation {
                    info!(gateway_id = current.gateway_id, incarnation, "registered");
                }
                *held_incarnation = incarnation;
            }
            if lease.changed().await.is_err() {
                return;
            }
        }
    }
}
