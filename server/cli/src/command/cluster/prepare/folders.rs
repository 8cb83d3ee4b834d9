//! Writes the folders of `cluster prepare`, which only their owner can read.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use switchboard_output::{CommandError, ErrorContext};
use switchboard_process::tls::{CertificateAuthority, CertificateRequest, CertificateRole};
use tempfile::TempDir;

use super::address::PreparedNode;

pub(super) const OPERATOR_FOLDER: &str = "operator";
pub(super) const HAPROXY_FOLDER: &str = "haproxy";
pub(super) const CERTIFICATE_DAYS: u32 = 365;

/// New folders under a temporary name. So a failure leaves no half of a cluster.
pub(super) struct DraftFolders {
    out: PathBuf,
    names: Vec<String>,
    draft: TempDir,
}

impl DraftFolders {
    pub(super) fn create(out: &Path, names: Vec<String>) -> Result<Self, CommandError> {
        let mut paths = names.iter().map(|name| out.join(name));
        if let Some(taken) = paths.find(|path| path.symlink_metadata().is_ok()) {
            let error = CommandError::new(format!("{} already exists", taken.display()));
            return Err(error.with_help("nothing was written: choose another id, or another --out"));
        }
        let cannot_write = format!("cannot write to {}", out.display());
        std::fs::create_dir_all(out).context(&cannot_write)?;
        let draft = tempfile::tempdir_in(out).context(&cannot_write)?;
        for name in &names {
            DirBuilder::new().mode(0o700).create(draft.path().join(name)).context(&cannot_write)?;
        }
        Ok(Self { out: out.to_owned(), names, draft })
    }

    pub(super) fn path(&self) -> &Path {
        self.draft.path()
    }

    /// Gives the folders their places, and returns these.
    pub(super) fn publish(&self) -> Result<Vec<PathBuf>, CommandError> {
        let paths = Vec::from_iter(self.names.iter().map(|name| self.out.join(name)));
        for (name, path) in self.names.iter().zip(&paths) {
            let renamed = std::fs::rename(self.path().join(name), path);
            renamed.context(format_args!("cannot write {}", path.display()))?;
        }
        Ok(paths)
    }
}

/// Fills the folder of `node` in `root`.
pub(super) fn write_node(
    root: &Path,
    authority: &CertificateAuthority,
    node: &PreparedNode,
    balancer_hosts: &[String],
    config: &str,
) -> Result<(), CommandError> {
    let folder = root.join(node.name());
    let hosts = [&[node.host().to_owned()], balancer_hosts].concat();
    issue(authority, &folder, &node.name(), CertificateRole::Node, hosts)?;
    let ca = std::fs::read_to_string(authority.certificate()).context("cannot read the CA")?;
    write_private(&folder.join("ca.pem"), &ca)?;
    write_private(&folder.join("store.toml"), config)
}

pub(super) fn issue(
    authority: &CertificateAuthority,
    folder: &Path,
    name: &str,
    role: CertificateRole,
    hosts: Vec<String>,
) -> Result<(), CommandError> {
    let request = CertificateRequest {
        name: name.to_owned(),
        roles: vec![role],
        hosts,
        days: CERTIFICATE_DAYS,
    };
    let issued = authority.issue(&request).map_err(CommandError::new)?;
    issued.save(folder, name).map(drop).map_err(CommandError::new)
}

/// Writes a new file that only its owner can read.
pub(super) fn write_private(path: &Path, text: &str) -> Result<(), CommandError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.context(format_args!("cannot write {}", path.display()))
}
