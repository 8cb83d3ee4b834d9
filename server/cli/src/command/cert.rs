//! `cert init|issue|renew`: a private certificate authority, and certificates that it signs.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, row, table};
use switchboard_process::{
    config::TimeUnit,
    tls::{CertificateAuthority, CertificateError, CertificateRequest, CertificateRole},
};

/// The longest validity of a certificate: 100 years.
const VALID_DAYS_MAX: u32 = 36_500;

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
  switchboard cert renew

Then start each process with its own certificate, here the first store:
  switchboard store --data ./store-data --listen 10.0.0.1:7400 \\
      --cluster-ca certs/ca.pem --cluster-cert certs/store-1.pem \\
      --cluster-key certs/store-1.key")]
pub(crate) enum CertCommand {
    Init(CertInitArgs),
    Issue(CertIssueArgs),
    Renew(CertRenewArgs),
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
    #[arg(long, default_value_t = 3_650, value_parser = parse_days)]
    days: u32,
}

/// Issue a certificate with its private key: DIR/NAME.pem and DIR/NAME.key
///
/// With --replace, the roles, hosts and days of the present certificate stay unless you name others.
/// `cert renew` renews all certificates. Servers reload changed files. A connection that was
/// opened with the old certificate ends when that certificate expires.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cert issue gateway-1 --dir ./certs \\
      --host gateway.example.org,10.0.0.6
  switchboard cert issue store-1 --role node --host 10.0.0.1
  switchboard cert issue store-1 --replace")]
pub(crate) struct CertIssueArgs {
    /// Name of the process or person; also used for the files
    name: String,
    /// Directory of the CA; the new certificate and its key are written there too
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Roles of the holder: node, gateway, chat, application or operator [default: gateway]
    #[arg(long, value_name = "R[,R]", value_delimiter = ',')]
    role: Vec<CertificateRole>,
    /// Host names and IP addresses at which others connect to the process [default:
    /// localhost,127.0.0.1,::1]
    #[arg(long, value_name = "H[,H]", value_delimiter = ',')]
    host: Vec<String>,
    /// Days for which the certificate is valid [default: 365 if gateway is the only role, or else
    /// 90]
    #[arg(long, value_parser = parse_days)]
    days: Option<u32>,
    /// Replace existing files of this name
    #[arg(long)]
    replace: bool,
}

fn parse_days(text: &str) -> Result<u32, String> {
    let days = TimeUnit::Days.parse_whole(text)?;
    if !(1..=VALID_DAYS_MAX).contains(&days) {
        return Err(format!("must be from 1 to {VALID_DAYS_MAX} days"));
    }
    Ok(days)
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

impl WrittenCertificate {
    const COLUMNS: [&str; 4] = ["certificate", "private key", "hosts", "days"];

    fn new(request: CertificateRequest, certificate: PathBuf, key: PathBuf) -> Self {
        let CertificateRequest { name, roles, hosts, days } = request;
        let role = Some(Vec::from_iter(roles.iter().map(|role| role.as_str())).join(","));
        Self { name, certificate, key, role, hosts, days }
    }

    fn to_row(&self) -> [String; 4] {
        row![self.certificate.display(), self.key.display(), self.hosts.join(", "), self.days]
    }
}

impl CertCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let (written, help) = match self {
            CertCommand::Renew(renew) => return renew.run(output),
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
        output.print_row(&written, WrittenCertificate::COLUMNS, written.to_row())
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
    /// Finds the certificate that `--replace` replaces. In the output of `cluster prepare`, the
    /// certificate of a node is in a folder beside that of the CA.
    fn find_replaced(&self) -> Result<Option<CertificateRequest>, CertificateError> {
        let file = format!("{}.pem", self.name);
        let places = [self.dir.join(&file), self.dir.join("..").join(&self.name).join(&file)];
        let Some(path) = places.iter().find(|path| self.replace && path.exists()) else {
            return Ok(None);
        };
        match CertificateRequest::for_renewal(path) {
            Err(_) if !self.role.is_empty() && !self.host.is_empty() => Ok(None),
            known => Ok(Some(known?).filter(|known| !known.roles.is_empty())),
        }
    }

    fn build_request(&self) -> Result<CertificateRequest, CertificateError> {
        let replaced = self.find_replaced()?;
        let mut roles = self.role.clone();
        let mut hosts = self.host.clone();
        if roles.is_empty() {
            roles = match &replaced {
                Some(replaced) => replaced.roles.clone(),
                None => vec![CertificateRole::Gateway],
            };
        }
        if hosts.is_empty() {
            hosts = match &replaced {
                Some(replaced) => replaced.hosts.clone(),
                None => ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into(),
            };
        }
        // A gateway may also present this certificate to devices.
        let days_default = if roles == [CertificateRole::Gateway] { 365 } else { 90 };
        let days = self.days.or(replaced.map(|it| it.days)).unwrap_or(days_default);
        Ok(CertificateRequest { name: self.name.clone(), roles, hosts, days })
    }

    fn run(self) -> Result<WrittenCertificate, CertificateError> {
        let request = self.build_request()?;
        let issued = CertificateAuthority::open(&self.dir)?.issue(&request)?;
        let (certificate, key) = if self.replace {
            issued.replace(&self.dir, &request.name)?
        } else {
            issued.save(&self.dir, &request.name)?
        };
        Ok(WrittenCertificate::new(request, certificate, key))
    }
}

/// Renew all certificates of a folder, each with its name, roles, hosts and days
///
/// Then copy each certificate and its key to their machine. Servers load them within 10 seconds. A
/// connection that was opened with an old certificate ends when that certificate expires.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cert renew --dir sessions       the --out of `cluster prepare`
  switchboard cert renew --dir ./certs --days 30")]
pub(crate) struct CertRenewArgs {
    /// Folder that `cluster prepare` has written, or the directory of a CA
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Days for which the certificates are valid [default: as many as before]
    #[arg(long, value_parser = parse_days)]
    days: Option<u32>,
}

impl CertRenewArgs {
    fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let (authority_dir, folders) = self.find_folders()?;
        let authority = CertificateAuthority::open(&authority_dir).map_err(CommandError::new)?;
        // All are issued before the first is written, so that a bad file changes nothing.
        let mut renewals = Vec::new();
        for folder in &folders {
            for name in list_key_pairs(folder)? {
                let path = folder.join(format!("{name}.pem"));
                let mut request =
                    CertificateRequest::for_renewal(&path).map_err(CommandError::new)?;
                // A certificate without a role is from another authority, such as a public one.
                if request.roles.is_empty() {
                    continue;
                }
                request.days = self.days.unwrap_or(request.days);
                let issued = authority.issue(&request).map_err(CommandError::new)?;
                renewals.push((folder, name, request, issued));
            }
        }
        if renewals.is_empty() {
            return Err(CommandError::new(format!("no certificate in {}", self.dir.display())));
        }
        let mut written = Vec::new();
        for (folder, name, request, issued) in renewals {
            let (certificate, key) = issued.replace(folder, &name).map_err(CommandError::new)?;
            written.push(WrittenCertificate::new(request, certificate, key));
        }
        output.print(&written, |written| {
            let mut table = table(WrittenCertificate::COLUMNS);
            table.add_rows(written.iter().map(WrittenCertificate::to_row));
            format!("{table}\nCopy each certificate and its key to their machine.")
        })
    }

    /// Returns the directory of the authority, and the folders with certificates.
    fn find_folders(&self) -> Result<(PathBuf, Vec<PathBuf>), CommandError> {
        let is_prepared = |root: &&Path| root.join("operator/ca.key").exists();
        let is_operator_folder = self.dir.join("env").exists();
        let parent = self.dir.join("..");
        let roots = [Some(self.dir.as_path()), is_operator_folder.then_some(parent.as_path())];
        let Some(root) = roots.into_iter().flatten().find(is_prepared) else {
            return Ok((self.dir.clone(), vec![self.dir.clone()]));
        };
        let mut folders = list_directory(root)?;
        folders.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            path.is_dir() && (name == "operator" || name.starts_with("node-"))
        });
        Ok((root.join("operator"), folders))
    }
}

/// The names that have both `NAME.pem` and `NAME.key`, apart from the authority. The certificate
/// that a folder is named for needs no key, which may have been moved to its machine.
fn list_key_pairs(folder: &Path) -> Result<Vec<String>, CommandError> {
    let name_of_pair = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".pem")?;
        let is_pair = path.with_extension("key").exists() || folder.ends_with(name);
        (name != "ca" && is_pair).then(|| name.to_owned())
    };
    Ok(list_directory(folder)?.into_iter().filter_map(name_of_pair).collect())
}

fn list_directory(dir: &Path) -> Result<Vec<PathBuf>, CommandError> {
    let entries = std::fs::read_dir(dir).and_then(|it| it.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.context(format_args!("cannot read {}", dir.display()))?;
    paths.sort();
    Ok(paths)
}
