//! The storage of files: a directory or an S3 bucket. Each file has a folder with objects, which are
//! named by the index of their first chunk.

use std::{
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::{directory, name::FileName, s3::S3Bucket};
use crate::config::AttachmentsConfig;

pub(super) enum ChunkStore {
    Directory { root: PathBuf, reserve_bytes: u64 },
    S3(S3Bucket),
}

impl fmt::Display for ChunkStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory { root, .. } => write!(f, "the directory {}", root.display()),
            Self::S3(bucket) => write!(f, "the bucket `{}`", bucket.name),
        }
    }
}

fn object_path(name: &FileName, index: u32) -> String {
    format!("{}/{index}", name.folder())
}

async fn on_disk<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(move || work(&path)).await?
}

impl ChunkStore {
    /// `state` contains the default folder.
    pub(super) fn new(config: &AttachmentsConfig, state: &Path) -> io::Result<Self> {
        if let Some(url) = &config.s3_url {
            return S3Bucket::new(url, config).map(Self::S3);
        }
        let root = config.directory.clone().unwrap_or_else(|| state.join("attachments"));
        Ok(Self::Directory {
            root: PathBuf::from(".").join(root),
            reserve_bytes: config.reserve_bytes,
        })
    }

    /// Fails if the storage cannot be used.
    pub(super) async fn check(&self) -> io::Result<()> {
        match self {
            Self::Directory { root, .. } => on_disk(root.clone(), directory::check).await,
            Self::S3(bucket) => bucket.check().await,
        }
    }

    /// Writes or replaces the only object of a part of a backup. It is durable when this returns.
    pub(super) async fn write_part(&self, name: &FileName, data: Bytes) -> io::Result<()> {
        match self {
            &Self::Directory { ref root, reserve_bytes } => {
                let write = move |it: &_| directory::replace(it, 0, &data, reserve_bytes);
                on_disk(root.join(name.folder()), write).await
            }
            Self::S3(bucket) => bucket.write(&object_path(name, 0), data).await,
        }
    }

    /// Returns false if the object exists. Either way it is durable when this returns.
    pub(super) async fn create_object(
        &self,
        name: &FileName,
        index: u32,
        data: Bytes,
    ) -> io::Result<bool> {
        match self {
            &Self::Directory { ref root, reserve_bytes } => {
                let write = move |it: &_| directory::write_new(it, index, &data, reserve_bytes);
                on_disk(root.join(name.folder()), write).await
            }
            Self::S3(bucket) => bucket.create(&object_path(name, index), data).await,
        }
    }

    /// Returns the part of `range` that the object has, or `None` without an object.
    pub(super) async fn read_object(
        &self,
        name: &FileName,
        index: u32,
        range: Range<u64>,
    ) -> io::Result<Option<Bytes>> {
        let path = object_path(name, index);
        match self {
            Self::Directory { root, .. } => {
                // On a blocking thread, this allocation would make the allocator reserve megabytes for
                // that thread alone, and a download uses many such threads.
                let buffer = Vec::with_capacity((range.end - range.start) as usize);
                on_disk(root.join(path), move |it| directory::read(it, range, buffer)).await
            }
            Self::S3(bucket) => bucket.read(&path, range).await,
        }
    }

    /// The index and size of each durable object of a file.
    pub(super) async fn list_objects(&self, name: &FileName) -> io::Result<Vec<(u32, u64)>> {
        let listed = match self {
            Self::Directory { root, .. } => {
                on_disk(root.join(name.folder()), directory::list_durable).await
            }
            Self::S3(bucket) => bucket.list_objects(&name.folder()).await,
        };
        Ok(listed?.iter().filter_map(|(name, bytes)| Some((name.parse().ok()?, *bytes))).collect())
    }

    pub(super) async fn list_folders(&self, parent: &str) -> io::Result<Vec<String>> {
        match self {
            Self::Directory { root, .. } => on_disk(root.join(parent), directory::list).await,
            Self::S3(bucket) => bucket.list_folders(parent).await,
        }
    }

    pub(super) async fn create_folder(&self, folder: &str) -> io::Result<()> {
        match self {
            Self::Directory { root, .. } => on_disk(root.join(folder), directory::create).await,
            Self::S3(bucket) => bucket.write(&format!("{folder}/0"), Bytes::new()).await,
        }
    }

    pub(super) async fn delete(&self, name: &FileName) -> io::Result<()> {
        self.delete_folder(&name.folder()).await
    }

    pub(super) async fn delete_folder(&self, folder: &str) -> io::Result<()> {
        match self {
            Self::Directory { root, .. } => on_disk(root.join(folder), directory::delete).await,
            Self::S3(bucket) => bucket.delete(folder).await,
        }
    }
}
