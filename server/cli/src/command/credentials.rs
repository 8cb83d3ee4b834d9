//! Flags for certificates, which servers and operator commands have in common.

use clap::{ArgMatches, Args, Command, FromArgMatches, error::ErrorKind};
use switchboard_output::CommandError;
use switchboard_process::config::variable_name;
use switchboard_process::tls::{CertificateRole, CredentialFiles, ProcessCertificate};
use switchboard_sdk::Credentials;
use switchboard_transport::is_certificate_expired;

use super::settings::{SettingFlags, leak, list_settings};

/// The flags of [`CredentialFiles`], for commands that have no configuration file.
#[derive(Debug, Clone, Default)]
pub(crate) struct CredentialArgs(pub(super) CredentialFiles);

impl Args for CredentialArgs {
    fn augment_args(command: Command) -> Command {
        let settings = list_settings::<CredentialFiles>();
        command.args(settings.iter().filter_map(|setting| {
            let flag = setting.flag()?.help(setting.help(&settings));
            Some(flag.env(leak(variable_name(&setting.key))))
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for CredentialArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = SettingFlags::<CredentialFiles>::from_arg_matches(matches)?.values;
        let files = serde_json::from_value(values);
        files.map(Self).map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|args| *self = args)
    }
}

impl CredentialArgs {
    /// Loads the certificate and key files, if any are given.
    pub(crate) fn load(&self) -> Result<Credentials, CommandError> {
        self.0.load().map_err(|error| {
            let failure = CommandError::usage(error.to_string());
            if is_certificate_expired(&error) {
                failure.with_help("`switchboard cert renew --dir DIR` renews all certificates")
            } else {
                failure
            }
        })
    }

    /// Converts these options back to command-line flags, for a child process.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let CredentialFiles { cluster_ca, cluster_cert, cluster_key } = &self.0;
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
