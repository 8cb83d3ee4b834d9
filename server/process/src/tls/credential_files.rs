//! The configuration keys for the certificate of a process.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use switchboard_service::CredentialsError;
use switchboard_transport::Credentials;

use crate::config::Faults;

const HEADING: &str = "Certificates between processes";

crate::settings! {
    /// The files with which a process proves its identity to other processes. Either all of them
    /// are set, or none.
    ///
    /// Each server's configuration embeds this struct with `#[serde(flatten)]`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct CredentialFiles {
        /// PEM file with the certificates of the CAs of the cluster. Without it, connections
        /// between processes are not encrypted.
        #[flag(heading = HEADING)]
        pub cluster_ca: Option<PathBuf>,
        /// PEM file with the certificate of this process, for example from `switchboard cert
        /// issue`; reloaded when it changes.
        ///
        /// The process uses it for both incoming and outgoing connections.
        #[flag(heading = HEADING)]
        pub cluster_cert: Option<PathBuf>,
        /// PEM file with the private key of `cluster_cert`.
        #[flag(heading = HEADING)]
        pub cluster_key: Option<PathBuf>,
    }
}

impl CredentialFiles {
    /// Whether processes use certificates instead of plain text.
    #[must_use]
    pub fn are_set(&self) -> bool {
        self.cluster_ca.is_some()
    }

    /// Checks that either all files are set, or none.
    pub fn validate(&self, faults: &mut Faults) {
        let set = [&self.cluster_ca, &self.cluster_cert, &self.cluster_key].map(Option::is_some);
        let is_complete = set == [set[0]; 3];
        faults.check(
            is_complete,
            "cluster_ca",
            "must be set with `cluster_cert` and `cluster_key`",
        );
    }

    /// Loads the files. Without files, the process uses plain text.
    ///
    /// # Errors
    /// See [`CredentialsError`].
    pub fn load(&self) -> Result<Credentials, CredentialsError> {
        match (&self.cluster_ca, &self.cluster_cert, &self.cluster_key) {
            (None, None, None) => Ok(Credentials::default()),
            (Some(ca), Some(certificate), Some(key)) => {
                Ok(Credentials::load(ca, certificate, key)?)
            }
            _ => Err(CredentialsError::Incomplete),
        }
    }
}
