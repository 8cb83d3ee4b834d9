//! Settings of a client. The defaults suit gateways and chat processes.

use std::time::Duration;

use switchboard_tasks::BackgroundTasks;
use switchboard_transport::{Credentials, InProcessNetwork, PipeConnector};
use tokio_util::sync::CancellationToken;

/// A longer time in the options counts as this one, which can be added to any instant.
const DURATION_MAX: Duration = Duration::from_hours(30 * 365 * 24);

/// Settings of a [`Client`](crate::Client). [`Duration::MAX`] sets no limit.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The time for one call with all its retries. Default 10 s. If a node does not answer within a
    /// fifth of this time (at least one second), another node is asked. Calls that must not be
    /// repeated or that are slow by nature keep waiting for the same node instead.
    pub deadline: Duration,
    /// Timeout for connecting to a node, and for opening the shard map watch. Default 2 s.
    pub connect_timeout: Duration,
    /// A stream is closed when a response has been missing for this long. Default 10 s.
    pub stall_timeout: Duration,
    /// How long a connection may be silent before it is pinged. Default 1 s.
    pub keep_alive: Duration,
    /// How long the answer to a ping may take before the connection is closed, and all calls on it
    /// fail. This detects nodes that lost their power or network. Default 2 s.
    pub keep_alive_timeout: Duration,
    /// The first wait before a retry or a new connection, without jitter. Default 20 ms.
    pub backoff_base: Duration,
    /// The longest wait before a retry or a new connection. Default 1 s.
    pub backoff_max: Duration,
    pub(crate) credentials: Credentials,
    pub(crate) local: InProcessNetwork,
    pub(crate) has_stream_per_runtime: bool,
    pub(crate) own_node: Option<OwnNode>,
    /// Clients with clones of these options share the alarm of their tasks.
    pub(crate) tasks: BackgroundTasks,
}

/// A store node in the client's own process.
#[derive(Debug, Clone)]
pub(crate) struct OwnNode {
    pub(crate) pipe: PipeConnector,
    pub(crate) stop: CancellationToken,
}

// The trait objects inside rustls's settings hide these traits. A panic cannot leave the options half
// changed, because credentials are only ever replaced as a whole.
impl std::panic::UnwindSafe for ClientOptions {}
impl std::panic::RefUnwindSafe for ClientOptions {}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(2),
            stall_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(1),
            keep_alive_timeout: Duration::from_secs(2),
            backoff_base: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            credentials: Credentials::default(),
            local: InProcessNetwork::default(),
            has_stream_per_runtime: false,
            own_node: None,
            tasks: BackgroundTasks::default(),
        }
    }
}

impl ClientOptions {
    /// Shortens the times that would overflow a clock.
    pub(crate) fn limit_durations(mut self) -> Self {
        for duration in [
            &mut self.deadline,
            &mut self.connect_timeout,
            &mut self.stall_timeout,
            &mut self.keep_alive,
            &mut self.keep_alive_timeout,
            &mut self.backoff_base,
            &mut self.backoff_max,
        ] {
            *duration = DURATION_MAX.min(*duration);
        }
        self
    }

    /// Sets `deadline`.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Calls a store node that listens in `local` without gRPC, for messages and sessions.
    #[must_use]
    pub fn with_in_process_network(mut self, local: InProcessNetwork) -> Self {
        self.local = local;
        self
    }

    /// Gives each Tokio runtime that enqueues messages its own stream to each node, so that results
    /// arrive on the runtime of their call. Calls then keep their order only within one runtime. Meant
    /// for a fixed set of runtimes, such as one for each core.
    #[must_use]
    pub fn with_stream_per_runtime(mut self) -> Self {
        self.has_stream_per_runtime = true;
        self
    }

    /// Sets the certificates for connections to store nodes. Default: plain text.
    ///
    /// ```no_run
    /// use switchboard_sdk::{ClientOptions, Credentials};
    /// let [ca, certificate, key] = ["ca.pem", "presence.pem", "presence.key"];
    /// let credentials = Credentials::load(ca.as_ref(), certificate.as_ref(), key.as_ref())?;
    /// let options = ClientOptions::default().with_credentials(credentials);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = credentials;
        self
    }
}
