//! What the other crates of Switchboard need of the SDK. Any release may change it.

use std::{sync::Weak, time::Duration};

use switchboard_tasks::BackgroundTasks;
use switchboard_transport::PipeConnector;
use tokio_util::sync::CancellationToken;

use crate::{
    client::Client,
    error::Error,
    options::{ClientOptions, OwnNode},
};
pub use crate::{
    cluster_guard::AddressReport,
    error::item_status_after,
    session_calls::{PendingClaim, SessionCalls, SessionClaim},
};

/// The calls of a [`Client`] that only Switchboard's own processes make.
pub trait ClientInternals {
    /// Creates a client with connections of its own on the current runtime. It always uses the same
    /// cluster as this client, and stops with it.
    fn connect_sibling(&self) -> Result<Client, Error>;

    /// Asks each address that the client was given what it leads to. Call [`Client::ready`] first.
    fn check_addresses(&self, wait_max: Duration) -> impl Future<Output = AddressReport> + Send;

    /// Starts further tasks of this process. Their panics show among its [alarms](Client::alarms).
    fn background_tasks(&self) -> &BackgroundTasks;

    /// Closes the gateways of [`Client::directory`], and waits until they have deregistered.
    fn close_gateways(&self) -> impl Future<Output = ()> + Send;
}

impl ClientInternals for Client {
    fn connect_sibling(&self) -> Result<Client, Error> {
        self.core().start_sibling().map(Self::from_core)
    }

    async fn check_addresses(&self, wait_max: Duration) -> AddressReport {
        self.core().guard.report_on_seeds(wait_max).await
    }

    fn background_tasks(&self) -> &BackgroundTasks {
        &self.core().options.tasks
    }

    async fn close_gateways(&self) {
        let core = self.core();
        let backend = core.directory.lock().as_ref().and_then(Weak::upgrade);
        if let Some(backend) = backend {
            backend.gateways().close_all();
        }
        core.gateway_tasks.close();
        core.gateway_tasks.wait().await;
    }
}

/// Sends all calls through `pipe` to a node in this process, which forwards them. The client stops
/// with `stop`.
///
/// Panics of the client's background tasks raise the alarm of `tasks`. The caller must not stop `tasks`.
#[must_use]
pub fn with_own_node(
    mut options: ClientOptions,
    pipe: PipeConnector,
    stop: CancellationToken,
    tasks: &BackgroundTasks,
) -> ClientOptions {
    options.own_node = Some(OwnNode { pipe, stop });
    options.tasks = tasks.clone();
    options
}
