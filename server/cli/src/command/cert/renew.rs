//! `cert renew`

use std::path::{Path, PathBuf};

use clap::Args;
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, table};
use switchboard_process::tls::{CertificateAuthority, CertificateRequest};

use super::{WrittenCertificate, parse_days};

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
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
