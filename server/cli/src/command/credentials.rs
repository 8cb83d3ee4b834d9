//! Flags for certificates, which servers and operator commands have in common.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use switchboard_output::CommandError;
use switchboard_process::tls::{CertificateRole, CredentialFiles, ProcessCertificate};
use switchboard_sdk::Credentials;

const HEADING: &str = "Certificates between processes";

/// The names of the fields are configuration keys.
#[derive(Debug, Clone, Default, Args, Serialize)]
pub(crate) struct CredentialArgs {
    /// Certificate of the CA that has issued the certificates of the cluster. Without this flag,
    /// connections are not encrypted
    #[arg(long, value_name = "FILE", help_heading = HEADING, env = "SWITCHBOARD_CLUSTER_CA")]
    cluster_ca: Option<PathBuf>,
    /// Certificate of this process, for example from `switchboard cert issue`; reloaded when it
    /// changes
    #[arg(long, value_name = "FILE", help_heading = HEADING, env = "SWITCHBOARD_CLUSTER_CERT")]
    cluster_cert: Option<PathBuf>,
    /// Private key of the certificate in --cluster-cert
    #[arg(long, value_name = "FILE", help_heading = HEADING, env = "SWITCHBOARD_CLUSTER_KEY")]
    cluster_key: Option<PathBuf>,
}

impl CredentialArgs {
    /// Loads the certificate and key files, if any are given.
    pub(crate) fn load(&self) -> Result<Credentials, CommandError> {
        let CredentialArgs { cluster_ca, cluster_cert, cluster_key } = self.clone();
        let files = CredentialFiles { cluster_ca, cluster_cert, cluster_key };
        files.load().map_err(|error| CommandError::usage(error.to_string()))
    }

    /// Converts these options back to command-line flags, for a child process.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let CredentialArgs { cluster_ca, cluster_cert, cluster_key } = self;
        let flags = [
            ("--cluster-ca", cluster_ca),
            ("--cluster-cert", cluster_cert),
            ("--cluster-key", cluster_key),
        ];
        let given = flags.into_iter().filter_map(|(flag, file)| Some((flag, file.as_ref()?)));
        given.flat_map(|(flag, file)| [flag.to_owned(), file.display().to_string()]).collect()
    }
}

/// Checks that the certificate, if there is one, has all of these roles. Without these roles, the
/// servers in this process could not call each other, and would never become ready.
pub(crate) fn require_roles(
    files: &CredentialFiles,
    roles: &[CertificateRole],
) -> Result<(), CommandError> {
    let credentials = files.load().map_err(|error| CommandError::usage(error.to_string()))?;
    let Some(certificate) = credentials.certificate() else { return Ok(()) };
    let certificate = ProcessCertificate::read(&certificate);
    let has = |role: &&CertificateRole| certificate.iter().any(|it| it.roles.contains(role));
    match roles.iter().find(|role| !has(role)) {
        None => Ok(()),
        Some(missing) => {
            let names: Vec<&str> = roles.iter().map(|role| role.as_str()).collect();
            let message = format!("the certificate (`cluster_cert`) lacks the role {missing}");
            let names = names.join(",");
            Err(CommandError::usage(message).with_help(format!(
                "`switchboard cert issue all --role {names},operator` creates a certificate with \
                 all roles; unset SWITCHBOARD_CLUSTER_CA, _CERT and _KEY to run without \
                 certificates"
            )))
        }
    }
}
