//! The key with which `dev` signs its Web Push requests.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use switchboard_output::{CommandError, ErrorContext};
use switchboard_transport::read_pem_file;
use tempfile::NamedTempFile;

/// Returns the path of the key file in the data directory. Creates the file at the first start. The
/// key must stay the same, because the subscriptions of browsers are bound to it.
pub(super) fn ensure_file(data: &Path) -> Result<PathBuf, CommandError> {
    let path = data.join("vapid.pem");
    if !path.exists() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .context("cannot create a key for Web Push")?;
        // A temporary file is readable only by its owner, as a private key requires.
        let written = NamedTempFile::new_in(data).and_then(|mut file| {
            file.write_all(key.serialize_pem().as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.persist(&path)?)
        });
        written.context("cannot write vapid.pem in the data directory")?;
    }
    Ok(path)
}

/// Returns the value that browsers pass to `subscribe` as `applicationServerKey`.
pub(super) fn read_public_key(path: &Path) -> Result<String, CommandError> {
    let pem = read_pem_file(path).context("cannot read `push.vapid_key_file`")?;
    let key = KeyPair::from_pem(&pem).context("invalid key in `push.vapid_key_file`")?;
    Ok(URL_SAFE_NO_PAD.encode(key.public_key_raw()))
}
