//! A file with an API key, for back ends on the same machine.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use switchboard_api::v1;
use switchboard_node::check_api_key;
use switchboard_transport::read_text_file;

use super::StoreServer;

/// Why a valid API key could not be written to a file.
#[derive(Debug, thiserror::Error)]
pub enum ApiKeyFileError {
    /// The file cannot be written.
    #[error("cannot write {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The store did not create a key.
    #[error("{0}")]
    Refused(String),
}

impl StoreServer {
    /// Makes sure that the file contains a valid key. If it does not, creates a key with the
    /// default scopes and writes it to the file, which only the owner can read.
    ///
    /// # Errors
    /// See [`ApiKeyFileError`].
    pub async fn ensure_api_key(&self, name: &str, path: &Path) -> Result<(), ApiKeyFileError> {
        let found = read_text_file(path).unwrap_or_default();
        if check_api_key(&self.store.replicas, found.trim()).is_some() {
            return Ok(());
        }
        let request = v1::CreateApiKeyRequest { name: name.to_owned(), ..Default::default() };
        let created = self.admin.api_keys.create_api_key(request).await;
        let refused = |status: tonic::Status| ApiKeyFileError::Refused(status.message().to_owned());
        replace_key_file(path, &created.map_err(refused)?.secret)
            .map_err(|source| ApiKeyFileError::File { path: path.to_owned(), source })
    }
}

/// Replaces the file by a rename, so that the key is never in a file that other users can read.
fn replace_key_file(path: &Path, key: &str) -> io::Result<()> {
    let temporary = path.with_extension("new");
    // A crash may have left the temporary file behind.
    let _ = fs::remove_file(&temporary);
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&temporary)?;
    writeln!(file, "{key}")?;
    fs::rename(&temporary, path)
}
