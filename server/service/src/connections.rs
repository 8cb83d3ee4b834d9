//! The one rule for the connections of every port.
//!
//! ```text
//!  accept ─┬─ the port has room ─▶ ConnectionSlot
//!          └─ it is full ────────▶ SpareSlot ─┬─ a probe: answered, then closed
//!                                             ├─ a client: refused, and the alarm is raised
//!                                             └─ a process or an operator: a slot of its role's reserve
//! ```
//! A full port goes on accepting, because only its first request shows what a connection is.
//!
//! A port is full at its own limit, or when the clients of all ports together have all open files that
//! the process can spare. The limit of open files is read for each connection, so `prlimit` takes
//! effect at once.
//!
//! If probes waited in the kernel's backlog, Kubernetes would restart a sound node. A separate port
//! for probes would not help operators and nodes.

mod admission;
mod counts;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::alarm;
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

pub use self::{
    admission::{Admission, PortLimit, SpareSlot},
    counts::{ConnectionSlot, PortRule, open_files_max},
};
use crate::{limits::LOG_THROTTLE_INTERVAL, log_lines::LogThrottle};

/// How often a gateway or a chat process updates the alarm about a full port.
const CONNECTIONS_ALARM_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a listener has failed to accept a connection.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

static ACCEPT_WARNINGS: LogThrottle = LogThrottle::new(LOG_THROTTLE_INTERVAL);

/// The ports of one server. Clones share one list.
#[derive(Clone, Debug, Default)]
pub struct ServerPorts(Arc<Mutex<Vec<Arc<PortLimit>>>>);

impl ServerPorts {
    /// Puts the connections of `listener` under `rule`.
    #[must_use]
    pub fn limit(&self, listener: TcpListener, rule: PortRule) -> LimitedListener {
        LimitedListener { listener, limit: self.add(rule) }
    }

    /// Adds a port whose owner [counts](PortLimit::admit) the connections itself.
    #[must_use]
    pub fn add(&self, rule: PortRule) -> Arc<PortLimit> {
        let limit = Arc::new(PortLimit::new(rule));
        self.0.lock().push(limit.clone());
        limit
    }

    /// The text of the alarm, if a port has lately turned a client away.
    #[must_use]
    pub fn explain_full(&self) -> Option<String> {
        let texts = Vec::from_iter(self.0.lock().iter().filter_map(|port| port.explain_alarm()));
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Calls `set_alarm` regularly, with the result of [`Self::explain_full`]. Does not return.
    pub async fn report_alarm(self, set_alarm: impl Fn(&'static str, Option<String>)) {
        loop {
            set_alarm(alarm::CONNECTIONS, self.explain_full());
            sleep(CONNECTIONS_ALARM_INTERVAL).await;
        }
    }
}

/// A listener, and the limit of its connections.
#[derive(Debug)]
pub struct LimitedListener {
    listener: TcpListener,
    limit: Arc<PortLimit>,
}

impl LimitedListener {
    /// # Errors
    /// If the system cannot tell the address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    #[must_use]
    pub fn limit(&self) -> &Arc<PortLimit> {
        &self.limit
    }

    /// Registers the listener with the current runtime instead of the one that has bound it.
    ///
    /// # Errors
    /// If the runtime refuses the socket.
    pub fn move_to_current_runtime(self) -> io::Result<Self> {
        let listener = TcpListener::from_std(self.listener.into_std()?)?;
        Ok(Self { listener, limit: self.limit })
    }

    /// Waits for a connection, and counts it.
    pub async fn accept(&self) -> (TcpStream, SocketAddr, Admission) {
        let (stream, address) = self.accept_uncounted().await;
        (stream, address, self.limit.admit().await)
    }

    /// Waits for a connection, which the caller must [count](PortLimit::admit). Tries again after an
    /// error, such as too many open files.
    pub async fn accept_uncounted(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if ACCEPT_WARNINGS.allows_line() {
                        let port = self.limit.name();
                        tracing::warn!(%error, port, "cannot accept a connection");
                    }
                    sleep(ACCEPT_RETRY_PAUSE).await;
                }
            }
        }
    }
}
