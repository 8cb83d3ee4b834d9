//! Stores chunks in a directory or an S3 bucket. Each attachment has a folder, and each chunk is a
//! file or object in it, named by its index.

use std::{io, path::PathBuf};

use bytes::Bytes;
use switchboard_api::{device::v1::file_response::Outcome, files::SEALED_CHUNK_BYTES};
use tokio::task::spawn_blocking;

use super::{FileRequestError, directory, name::FileName, s3::S3Bucket};
use crate::config::AttachmentsConfig;

pub(super) enum ChunkStore {
    Directory { root: PathBuf, reserve_bytes: u64 },
    S3(S3Bucket),
}

async fn on_disk<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&std::path::Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(move || work(&path)).await?
}

impl ChunkStore {
    pub(super) fn new(config: &AttachmentsConfig) -> io::Result<Self> {
        if let Some(url) = &config.s3_url {
            return S3Bucket::new(url, config).map(Self::S3);
        }
        let state = PathBuf::from(std::env::var_os("STATE_DIRECTORY").unwrap_or_default());
        let root = config.directory.clone().unwrap_or_else(|| state.join("attachments"));
        Ok(Self::Directory {
            root: PathBuf::from(".").join(root),
            reserve_bytes: config.reserve_bytes,
        })
    }

    /// The chunk is durable when this returns.
    pub(super) async fn write(&self, name: &FileName, index: u32, data: Bytes) -> io::Result<()> {
        match self {
            &Self::Directory { ref root, reserve_bytes } => {
                on_disk(root.join(name.folder()), move |it| {
                    directory::write(it, index, &data, reserve_bytes)
                })
                .await
            }
            Self::S3(bucket) => bucket.write(&format!("{}/{index}", name.folder()), data).await,
        }
    }

    /// Reads a chunk. An oversized chunk is truncated to one byte above the limit, so that the
    /// device reports it as damaged.
    pub(super) async fn read(
        &self,
        name: &FileName,
        index: u32,
    ) -> Result<Bytes, FileRequestError> {
        let (path, bytes_max) =
            (format!("{}/{index}", name.folder()), SEALED_CHUNK_BYTES as u64 + 1);
        let chunk = match self {
            Self::Directory { root, .. } => {
                on_disk(root.join(path), move |it| directory::read(it, bytes_max)).await
            }
            Self::S3(bucket) => bucket.read(&path, bytes_max).await,
        };
        match chunk {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Outcome::NotFound.into()),
            chunk => Ok(chunk?),
        }
    }

    pub(super) async fn list_chunks(&self, name: &FileName) -> io::Result<Vec<usize>> {
        let names = match self {
            Self::Directory { root, .. } => {
                on_disk(root.join(name.folder()), directory::list_durable).await
            }
            Self::S3(bucket) => bucket.list_objects(&name.folder()).await,
        };
        Ok(names?.iter().filter_map(|name| name.parse().ok()).collect())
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
