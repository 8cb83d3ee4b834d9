//! Chunks in a directory. These functions block.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use bytes::Bytes;

/// The levels that a new file may add an entry to: its own folder, its group's folder, the storage
/// directory, and that directory's parent.
const FOLDER_DEPTH: usize = 4;

pub(super) fn create(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Writes a chunk under a temporary name, syncs it and renames it. So no reader sees a partial
/// chunk.
pub(super) fn write(folder: &Path, index: u32, data: &[u8], reserve_bytes: u64) -> io::Result<()> {
    create(folder)?;
    let disk = rustix::fs::statvfs(folder)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < reserve_bytes {
        return Err(ErrorKind::StorageFull.into());
    }
    let partial = folder.join(format!("{index}.{:x}", rand::random::<u64>()));
    let mut file = File::create_new(&partial)?;
    file.write_all(data)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&partial, folder.join(index.to_string())))
        .inspect_err(|_| drop(fs::remove_file(&partial)))?;
    sync_folders(folder, if index == 0 { FOLDER_DEPTH } else { 1 })
}

fn sync_folders(folder: &Path, depth: usize) -> io::Result<()> {
    let folders = folder.ancestors().take(depth).filter(|it| !it.as_os_str().is_empty());
    folders.map(File::open).try_for_each(|folder| folder?.sync_all())
}

pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<Bytes> {
    let mut data = Vec::with_capacity(bytes_max as usize);
    File::open(path)?.take(bytes_max).read_to_end(&mut data)?;
    Ok(data.into())
}

/// The names in a folder; none if it is missing.
pub(super) fn list(folder: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        entries => entries?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Like [`list`], but also syncs the folders. A gateway may have died between the rename of a chunk
/// and the sync of its folder.
pub(super) fn list_durable(folder: &Path) -> io::Result<Vec<String>> {
    let names = list(folder)?;
    if !names.is_empty() {
        sync_folders(folder, FOLDER_DEPTH)?;
    }
    Ok(names)
}

pub(super) fn delete(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        // If a chunk was written concurrently, a later sweep deletes it.
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) =>
        {
            Ok(())
        }
        result => result,
    }
}
