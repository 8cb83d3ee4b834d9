//! The flags of `dev`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use crate::command::auth_flags::AuthFlags;
use crate::command::chat::NotifierFlags;
use crate::command::credentials::CredentialArgs;
use crate::command::server::is_unset;

/// Flags that override the configuration. Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
pub(super) struct DevFlags {
    /// Data directory [default: switchboard/dev in $XDG_DATA_HOME or ~/.local/share]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    data: Option<PathBuf>,
    /// Use a temporary data directory, which is removed at the end
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    ephemeral: bool,
    /// Address for devices over TCP [default: 127.0.0.1:7410]
    #[arg(long, value_name = "A")]
    listen_tcp: Option<SocketAddr>,
    /// Address for devices over TLS [default: 127.0.0.1:7411]
    #[arg(long, value_name = "A")]
    listen_tls: Option<SocketAddr>,
    /// Address for devices over WebSocket [default: 127.0.0.1:7412]
    #[arg(long, value_name = "A")]
    listen_ws: Option<SocketAddr>,
    /// Address for devices over QUIC [default: 127.0.0.1:7413]
    #[arg(long, value_name = "A")]
    listen_quic: Option<SocketAddr>,
    /// Address for gRPC of the store [default: 127.0.0.1:7400]
    #[arg(long, value_name = "A", visible_alias = "listen")]
    listen_store: Option<SocketAddr>,
    /// Address for the Redis protocol, such as 127.0.0.1:6379 [default: none]
    #[arg(long, value_name = "A")]
    listen_resp: Option<SocketAddr>,
    /// Address for gRPC of the gateway [default: 127.0.0.1:7415]
    #[arg(long, value_name = "A")]
    listen_gateway: Option<SocketAddr>,
    /// Address for gRPC of the chat [default: 127.0.0.1:7420]
    #[arg(long, value_name = "A")]
    listen_chat: Option<SocketAddr>,
    /// Address for health checks and metrics of the store [default: 127.0.0.1:7401]
    #[arg(long, value_name = "A", visible_alias = "http")]
    http_store: Option<SocketAddr>,
    /// Address for health checks and metrics of the gateway [default: 127.0.0.1:7416]
    #[arg(long, value_name = "A")]
    http_gateway: Option<SocketAddr>,
    /// Address for health checks and metrics of the chat [default: 127.0.0.1:7421]
    #[arg(long, value_name = "A")]
    http_chat: Option<SocketAddr>,
    #[command(flatten)]
    #[serde(flatten)]
    auth: AuthFlags,
    #[command(flatten)]
    #[serde(flatten)]
    notifier: NotifierFlags,
    /// Allow unencrypted connections from other machines, even if login tokens are not checked
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    insecure: bool,
    #[command(flatten)]
    #[serde(flatten)]
    credentials: CredentialArgs,
}

impl DevFlags {
    /// Sets every address not given by a flag to loopback port 0, so that the system picks a free
    /// port.
    pub(super) fn use_free_ports(&mut self) {
        for address in [
            &mut self.listen_tcp,
            &mut self.listen_tls,
            &mut self.listen_ws,
            &mut self.listen_quic,
            &mut self.listen_store,
            &mut self.listen_gateway,
            &mut self.listen_chat,
            &mut self.http_store,
            &mut self.http_gateway,
            &mut self.http_chat,
        ] {
            address.get_or_insert(SocketAddr::from(([127, 0, 0, 1], 0)));
        }
    }
}
