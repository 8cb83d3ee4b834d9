//! Why a gateway process did not start.

use std::{io, net::SocketAddr};

use switchboard_process::{
    BindError,
    grpc::ReflectionError,
    tls::{CredentialsError, IdentityError, is_wrong_content},
};

use crate::tokens::TokenCheckerError;

/// Why a gateway process did not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayStartError {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// No setting says how logins are checked.
    #[error("it has no keys for login tokens, so a stranger could log in as any user")]
    NoLoginCheck,
    /// A listener without encryption would be reachable from other machines.
    #[error(
        "`{key}` is {address}: plain text beyond loopback needs `insecure = true` (--insecure)"
    )]
    Insecure {
        /// The configuration key of the address.
        key: &'static str,
        /// The configured address.
        address: SocketAddr,
    },
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate for connections with other processes cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The certificate does not work with TLS.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The QUIC endpoint cannot be opened.
    #[error("cannot listen for QUIC on {address} (`listen_quic`): {source}")]
    Quic {
        /// The configured address.
        address: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Login tokens cannot be checked as configured.
    #[error(transparent)]
    Tokens(#[from] TokenCheckerError),
    /// The storage of attachments cannot be used as configured.
    #[error("cannot set up `attachments`: {0}")]
    Attachments(io::Error),
    /// The local address of a listener cannot be read.
    #[error("cannot read the address of a listener: {0}")]
    Listener(#[from] io::Error),
    /// A store address or the gateway's name is invalid.
    #[error(transparent)]
    Store(#[from] switchboard_sdk::Error),
    /// The descriptors of the gRPC services are invalid.
    #[error("cannot set up gRPC reflection: {0}")]
    Reflection(#[from] ReflectionError),
}

impl GatewayStartError {
    /// Whether an operator must correct a setting or the content of a file before a restart. False
    /// for a missing file, which may be mounted later.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::NoLoginCheck | Self::Insecure { .. } | Self::Store(_) => true,
            Self::Identity(error) => is_wrong_content(error),
            Self::Credentials(error) => error.is_configuration_error(),
            Self::Tokens(error) => error.is_configuration_error(),
            _ => false,
        }
    }
}
