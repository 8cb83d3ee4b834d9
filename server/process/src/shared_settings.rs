//! The settings that several kinds of process have.

use std::net::{Ipv4Addr, SocketAddr};

use serde::Serialize;

use crate::{telemetry::LogConfig, tls::CredentialFiles, traces::TracesConfig};

/// Where processes and commands look for the store by default.
pub const STORE_ADDRESS: &str = "127.0.0.1:7400";

crate::settings! {
    /// The declarations that configurations refer to with `#[shared(SharedSettings)]`. Each
    /// configuration chooses the ones that apply to its process.
    #[derive(Clone, Debug, Serialize)]
    #[non_exhaustive]
    pub struct SharedSettings {
        /// Addresses of store nodes, as host:port.
        ///
        /// At least one is needed; the process learns the other nodes from it. A list, or a string
        /// with commas.
        #[flag(value = "A[,A]")]
        pub store: Vec<String> = vec![STORE_ADDRESS.to_owned()],
        /// Name in the store's registry, 1 to 64 bytes. Keep the name when you restart: the new
        /// process then replaces the old one at once.
        #[flag]
        pub name: Option<String>,
        /// Address for gRPC. Port 0 selects a free port.
        #[flag]
        pub listen: SocketAddr = loopback(0),
        /// Address that other processes connect to, as host:port, if it differs from `listen`.
        #[flag(value = "A")]
        pub advertise: Option<String>,
        /// Address for health checks and metrics.
        #[flag]
        pub http: SocketAddr = loopback(0),
        /// Allow unencrypted connections from other machines.
        #[flag]
        pub insecure: bool,
        /// The certificate of this process, for connections with other processes.
        #[serde(flatten)]
        pub credentials: CredentialFiles,
        /// What the process logs to standard error.
        pub log: LogConfig,
        /// Which messages are traced, and where their spans go.
        pub traces: TracesConfig,
    }
}

/// Returns `port` on 127.0.0.1, where every listener is by default.
#[must_use]
pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}
