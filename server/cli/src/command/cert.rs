//! `cert init|issue`: a private certificate authority, and certificates that it signs.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_output::{CommandError, OutputFormat, row};
use switchboard_process::tls::{
    CertificateAuthority, CertificateError, CertificateRequest, CertificateRole,
};

/// Create certificates, signed by a private certificate authority (CA)
///
/// Processes use certificates to prove to each other who they are. Gateways also need a certificate
/// for devices that connect with TLS or QUIC. The role in a certificate says what its holder may
/// do.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard cert init
  switchboard cert issue store-1 --role node --host 10.0.0.1
  switchboard cert issue chat-1 --role chat --host 10.0.0.5
  switchboard cert issue gateway-1 --host 10.0.0.6,gateway.example.org
  switchboard cert issue admin --role operator

Then start each process with its own certificate, here the first store:
  switchboard store --data ./store-data --listen 10.0.0.1:7400 \\
      --cluster-ca certs/ca.pem --cluster-cert certs/store-1.pem \\
      --cluster-key certs/store-1.key")]
pub(crate) enum CertCommand {
    Init(CertInitArgs),
    Issue(CertIssueArgs),
}

/// Create a CA: clients need DIR/ca.pem to trust it; keep DIR/ca.key secret
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cert init --dir ./certs
  switchboard cert init --dir ./certs --name 'Example messenger' --days 730")]
pub(crate) struct CertInitArgs {
    /// Directory for ca.pem and ca.key; created if missing
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Name of the CA in certificates
    #[arg(long, default_value = "Switchboard CA")]
    name: String,
    /// Days for which the CA is valid
    #[arg(long, default_value_t = 3_650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Issue a certificate with its private key: DIR/NAME.pem and DIR/NAME.key
///
/// To renew a certificate, issue it again with --replace. Servers reload changed files, and open
/// connections continue.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cert issue gateway-1 --dir ./certs \\
      --host gateway.example.org,10.0.0.6
  switchboard cert issue store-1 --role node --host 10.0.0.1
  switchboard cert issue store-1 --role node --host 10.0.0.1 --replace")]
pub(crate) struct CertIssueArgs {
    /// Name of the process or person; also used for the files
    name: String,
    /// Directory of the CA; the new certificate and its key are written there too
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Roles of the holder: node, gateway, chat, application or operator
    #[arg(long, value_name = "R[,R]", value_delimiter = ',', default_value = "gateway")]
    role: Vec<CertificateRole>,
    /// Host names and IP addresses at which others connect to the process
    #[arg(
        long,
        value_name = "H[,H]",
        value_delimiter = ',',
        default_value = "localhost,127.0.0.1,::1"
    )]
    host: Vec<String>,
    /// Days for which the certificate is valid [default: 365 for a gateway, 90 for other roles]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: Option<u32>,
    /// Replace existing files of this name
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Serialize)]
struct WrittenCertificate {
    name: String,
    certificate: PathBuf,
    key: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    hosts: Vec<String>,
    days: u32,
}

impl CertCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let (written, help) = match self {
            CertCommand::Init(init) => {
                (init.run(), "use this CA with `cert issue`, or create another one with --dir")
            }
            CertCommand::Issue(issue) => {
                (issue.run(), "`cert issue --replace` renews a certificate")
            }
        };
        let written = written.map_err(|error| match error {
            CertificateError::Exists { .. } => CommandError::new(error).with_help(help),
            _ => CommandError::new(error),
        })?;
        let row = row![
            written.certificate.display(),
            written.key.display(),
            written.hosts.join(", "),
            written.days
        ];
        output.print_row(&written, ["certificate", "private key", "hosts", "days"], row)
    }
}

impl CertInitArgs {
    fn run(self) -> Result<WrittenCertificate, CertificateError> {
        CertificateAuthority::create(&self.dir, &self.name, self.days)?;
        Ok(WrittenCertificate {
            name: self.name,
            certificate: self.dir.join("ca.pem"),
            key: self.dir.join("ca.key"),
            role: None,
            hosts: Vec::new(),
            days: self.days,
        })
    }
}

impl CertIssueArgs {
    fn run(self) -> Result<WrittenCertificate, CertificateError> {
        // A gateway may also present this certificate to devices. The log does not warn before a
        // certificate for devices expires, so gateway certificates are valid for longer.
        let days_default = if self.role == [CertificateRole::Gateway] { 365 } else { 90 };
        let request = CertificateRequest {
            name: self.name,
            roles: self.role,
            hosts: self.host,
            days: self.days.unwrap_or(days_default),
        };
        let issued = CertificateAuthority::open(&self.dir)?.issue(&request)?;
        let (certificate, key) = match self.replace {
            true => issued.replace(&self.dir, &request.name)?,
            false => issued.save(&self.dir, &request.name)?,
        };
        let roles: Vec<_> = request.roles.iter().map(|role| role.as_str()).collect();
        Ok(WrittenCertificate {
            name: request.name,
            certificate,
            key,
            role: Some(roles.join(",")),
            hosts: request.hosts,
            days: request.days,
        })
    }
}
