//! The file `addresses.json`, which tells scripts where a running process listens. Scripts need the
//! file if a port is configured as 0, because the system then chooses the port.
//!
//! The file contains a JSON object: the keys are the names of the listeners, the values are their
//! addresses. It is replaced by a rename, so a reader never sees a partial file. The file is not
//! synced to disk, because the process that it describes does not survive a crash of the machine.

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The name of the file in the data directory.
pub const FILE_NAME: &str = "addresses.json";

/// Writes `directory/addresses.json` and returns its path.
///
/// # Errors
/// When the file cannot be written.
pub fn write(directory: &Path, addresses: &[(&str, SocketAddr)]) -> io::Result<PathBuf> {
    let object: BTreeMap<&str, String> =
        addresses.iter().map(|(name, address)| (*name, address.to_string())).collect();
    let mut text = serde_json::to_string_pretty(&object)?;
    text.push('\n');
    let path = directory.join(FILE_NAME);
    let temporary = directory.join(format!(".{FILE_NAME}.{}", std::process::id()));
    fs::write(&temporary, text)?;
    fs::rename(&temporary, &path)?;
    Ok(path)
}

/// Reads `directory/addresses.json`, and returns the addresses by listener name.
///
/// # Errors
/// When the file cannot be read; `InvalidData` when its contents are not valid.
pub fn read(directory: &Path) -> io::Result<BTreeMap<String, SocketAddr>> {
    Ok(serde_json::from_slice(&fs::read(directory.join(FILE_NAME))?)?)
}

/// Removes the file, if it exists.
pub fn remove(directory: &Path) {
    let _ = fs::remove_file(directory.join(FILE_NAME));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_written_read_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let grpc: SocketAddr = "127.0.0.1:7400".parse().unwrap();
        let http: SocketAddr = "[::1]:7401".parse().unwrap();
        write(dir.path(), &[("store-http", http)]).unwrap();
        let path = write(dir.path(), &[("store-grpc", grpc), ("store-http", http)]).unwrap();
        assert_eq!(path, dir.path().join(FILE_NAME));
        let addresses = read(dir.path()).unwrap();
        assert_eq!(addresses.len(), 2);
        assert_eq!(addresses["store-grpc"], grpc);
        assert_eq!(addresses["store-http"], http);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
        remove(dir.path());
        remove(dir.path());
        assert!(read(dir.path()).is_err());
    }
}
