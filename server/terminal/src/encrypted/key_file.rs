//! The key of a device's database, in the file `key` beside it.
//!
//! An application should keep the key in its platform's secret store. This command has none, so
//! only the file's permissions protect the key.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use switchboard_messenger::DatabaseKey;
use switchboard_output::{CommandError, ErrorContext as _};
use tempfile::NamedTempFile;

use super::DATABASE;

/// Reads the key. Creates the directory and the key if there is no database yet.
pub(super) fn read_or_create(data: &Path) -> Result<DatabaseKey, CommandError> {
    let cannot_create = || format!("cannot create {}", data.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(data).context(cannot_create())?;
    let path = data.join("key");
    // Another process may be creating both files. It creates the key first, so checking in the
    // opposite order avoids seeing a database without a key.
    let has_database = data.join(DATABASE).exists();
    let mut read = fs::read(&path);
    if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        if has_database {
            let error = format!("{} is missing", path.display());
            return Err(CommandError::new(error)
                .with_help("restore the file, or use another directory for a new device"));
        }
        create(data, &path).context(format!("cannot write {}", path.display()))?;
        read = fs::read(&path);
    }
    let bytes = read.context(format!("cannot read {}", path.display()))?;
    let key = bytes.try_into().map(DatabaseKey::from_bytes);
    key.map_err(|_| {
        CommandError::new(format!("{} is not a key", path.display())).with_help(if has_database {
            "restore the file; the database cannot be read without it"
        } else {
            "remove the file; there is no database that needs it"
        })
    })
}

/// Creates a key, unless another process has just created one. The key file is never left partly
/// written, even if the disk is full or the process is killed.
fn create(data: &Path, path: &Path) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(data)?;
    file.write_all(&DatabaseKey::create().to_bytes())?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Err(error) if error.error.kind() != ErrorKind::AlreadyExists => Err(error.error),
        _ => File::open(data)?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_start_together_use_one_key() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("alice");
        let keys: Vec<[u8; 32]> = std::thread::scope(|scope| {
            let start = |_| scope.spawn(|| read_or_create(&data).unwrap().to_bytes());
            let threads: Vec<_> = (0..8).map(start).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(keys.iter().all(|key| *key == keys[0]));
        let files: Vec<_> =
            fs::read_dir(&data).unwrap().map(|it| it.unwrap().file_name()).collect();
        assert_eq!(files, ["key"]);
    }

    #[test]
    fn an_invalid_key_is_replaced_only_by_the_user() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("key"), "").unwrap();
        let read = || format!("{:?}", read_or_create(dir.path()).unwrap_err());
        assert!(read().contains("remove the file"), "{}", read());
        fs::write(dir.path().join(DATABASE), "").unwrap();
        assert!(read().contains("restore the file"), "{}", read());
        fs::remove_file(dir.path().join("key")).unwrap();
        assert!(read().contains("is missing"), "{}", read());
    }
}
