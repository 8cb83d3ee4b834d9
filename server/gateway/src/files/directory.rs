//! Objects in a directory. These functions block.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use bytes::Bytes;
use rustix::{
    fs::{Access, access},
    io::Errno,
};

/// The levels that a new file may add an entry to: its own folder, its group's folder, the storage
/// directory, and that directory's parent.
const FOLDER_DEPTH: usize = 4;

pub(super) fn create(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// The directory may be missing: the first file creates it.
pub(super) fn check(root: &Path) -> io::Result<()> {
    match access(root, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK) {
        Err(Errno::NOENT) => Ok(()),
        result => Ok(result?),
    }
}

pub(super) fn replace(
    folder: &Path,
    index: u32,
    data: &[u8],
    reserve_bytes: u64,
) -> io::Result<()> {
    write(folder, index, data, reserve_bytes, |partial, path| fs::rename(partial, path))
}

/// Returns false if the object exists.
pub(super) fn write_new(
    folder: &Path,
    index: u32,
    data: &[u8],
    reserve_bytes: u64,
) -> io::Result<bool> {
    // A link replaces nothing, also on NFS.
    write(folder, index, data, reserve_bytes, |partial, path| match fs::hard_link(partial, path) {
        Ok(()) => Ok(true),
        Err(_) if path.try_exists()? => Ok(false),
        // The file system has no links.
        Err(_) => fs::rename(partial, path).map(|()| true),
    })
}

/// Writes an object under a temporary name, and syncs it before `publish` gives it its path. So no
/// reader sees a partial object.
fn write<T>(
    folder: &Path,
    index: u32,
    data: &[u8],
    reserve_bytes: u64,
    publish: fn(&Path, &Path) -> io::Result<T>,
) -> io::Result<T> {
    create(folder)?;
    let disk = rustix::fs::statvfs(folder)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < reserve_bytes {
        return Err(ErrorKind::StorageFull.into());
    }
    let partial = folder.join(format!("{index}.{:x}", rand::random::<u64>()));
    let mut file = File::create_new(&partial)?;
    let published = file
        .write_all(data)
        .and_then(|()| file.sync_all())
        .and_then(|()| publish(&partial, &folder.join(index.to_string())));
    // NFS keeps a file that is removed while it is open.
    drop(file);
    _ = fs::remove_file(&partial);
    let published = published?;
    sync_folders(folder, if index == 0 { FOLDER_DEPTH } else { 1 })?;
    Ok(published)
}

fn sync_folders(folder: &Path, depth: usize) -> io::Result<()> {
    let folders = folder.ancestors().take(depth).filter(|it| !it.as_os_str().is_empty());
    folders.map(File::open).try_for_each(|folder| folder?.sync_all())
}

/// Reads into the empty buffer `data`.
pub(super) fn read(path: &Path, range: Range<u64>, mut data: Vec<u8>) -> io::Result<Option<Bytes>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    file.seek(SeekFrom::Start(range.start))?;
    file.take(range.end - range.start).read_to_end(&mut data)?;
    Ok(Some(data.into()))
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

/// Like [`list`], with the sizes. It also syncs the folders, because a gateway may have died between
/// the link of an object and the sync of its folder.
pub(super) fn list_durable(folder: &Path) -> io::Result<Vec<(String, u64)>> {
    let names = list(folder)?;
    if !names.is_empty() {
        sync_folders(folder, FOLDER_DEPTH)?;
    }
    // Temporary files vanish meanwhile.
    let with_size = |name: String| Some((name.clone(), folder.join(name).metadata().ok()?.len()));
    Ok(names.into_iter().filter_map(with_size).collect())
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
