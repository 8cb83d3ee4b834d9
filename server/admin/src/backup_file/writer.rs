//! Writes a backup file on a thread that may block. The file gets its name when it is complete.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use switchboard_engine::{
    GroupId,
    backup::{BackupWriter, Manifest, Part},
    fs::{Files as _, RealFiles},
};
use tokio::sync::mpsc::Receiver;

use crate::limits::BACKUP_CHUNK_BYTES;

/// The next piece of the file.
pub(super) enum BackupPiece {
    Manifest { manifest: Manifest, cell_groups: Vec<GroupId> },
    Part(Part),
    Chunk(Bytes),
    PartEnd,
    End,
}

/// A backup under its temporary name. Dropping an incomplete one deletes it.
pub(super) struct PartialFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl PartialFile {
    pub(super) fn create(target: PathBuf) -> io::Result<Self> {
        if target.exists() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists"));
        }
        let temporary = target.with_added_extension("partial");
        // A backup has the secrets of all sessions.
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&temporary)?;
        // Not every file system has locks, so only a lock that is held is an error.
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::other("another backup is writing this file"));
        }
        // The file may be left from an earlier release. Not every file system has permissions.
        let _ = file.set_permissions(fs::Permissions::from_mode(0o600));
        file.set_len(0)?;
        Ok(Self { file, temporary, target })
    }

    /// Returns the size of the file. Fails if `pieces` closes before the end.
    pub(super) fn write(self, pieces: Receiver<BackupPiece>) -> io::Result<u64> {
        self.write_with(|out| write_pieces(out, pieces)).map(|((), bytes)| bytes)
    }

    /// Returns the result of `fill`, and the size of the file.
    pub(super) fn write_with<T, E: From<io::Error>>(
        self,
        fill: impl FnOnce(&mut dyn Write) -> Result<T, E>,
    ) -> Result<(T, u64), E> {
        let mut out = BufWriter::with_capacity(BACKUP_CHUNK_BYTES, &self.file);
        let filled = fill(&mut out)?;
        out.flush()?;
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.target)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        RealFiles.sync_dir(parent.unwrap_or(Path::new(".")))?;
        Ok((filled, self.file.metadata()?.len()))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

fn write_pieces(out: &mut dyn Write, mut pieces: Receiver<BackupPiece>) -> io::Result<()> {
    let incomplete = || io::Error::other("the backup is incomplete");
    let Some(BackupPiece::Manifest { manifest, cell_groups }) = pieces.blocking_recv() else {
        return Err(incomplete());
    };
    let mut writer = BackupWriter::with_groups(out, &manifest, &cell_groups)?;
    loop {
        match pieces.blocking_recv() {
            Some(BackupPiece::Part(part)) => writer.begin_part(&part)?,
            Some(BackupPiece::Chunk(chunk)) => writer.write_part(&chunk)?,
            Some(BackupPiece::PartEnd) => writer.end_part()?,
            Some(BackupPiece::End) => break,
            Some(BackupPiece::Manifest { .. }) | None => return Err(incomplete()),
        }
    }
    writer.finish()?;
    Ok(())
}
