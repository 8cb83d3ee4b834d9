//! Writes the body files of one checkpoint or import.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use bytes::BytesMut;

use super::{
    BodyError, BodyFiles,
    blocks::BlockEncoder,
    format::{self, BodyFileVersion, RECORD_HEAD_BYTES},
};
use crate::{
    fs::{FileHandle, RetryRule, retry, write_paced},
    limits::{BODY_FILE_BYTES_MAX, DAY_MS, FILE_WRITE_BYTES},
    planted,
    state::MessageLocation,
};

/// Sorts message records into files by the day on which they expire.
pub(crate) struct BodyFileWriter<'a> {
    body_files: &'a BodyFiles,
    version: BodyFileVersion,
    /// For each day, the file to which its records are appended.
    open_by_day: BTreeMap<u32, OpenBodyFile>,
    /// Files that have reached their maximum size.
    full: Vec<OpenBodyFile>,
    should_retry: Option<RetryRule<'a>>,
}

struct OpenBodyFile {
    number: u32,
    path: PathBuf,
    file: Arc<dyn FileHandle>,
    /// Bytes that are not written yet.
    buffer: BytesMut,
    written_bytes: u64,
    /// `None` in version 1.
    blocks: Option<BlockEncoder>,
}

impl<'a> BodyFileWriter<'a> {
    pub(super) fn new(body_files: &'a BodyFiles, version: BodyFileVersion) -> Self {
        Self {
            body_files,
            version,
            open_by_day: BTreeMap::new(),
            full: Vec::new(),
            should_retry: None,
        }
    }

    /// For a caller that cannot begin again, because it reads its records only once.
    pub(crate) fn with_retries(self, should_retry: Option<RetryRule<'a>>) -> Self {
        Self { should_retry, ..self }
    }

    /// Appends a message record and returns its location.
    pub(crate) fn append(
        &mut self,
        expires_at_ms: u64,
        record: &[u8],
        crc: u32,
    ) -> Result<MessageLocation, BodyError> {
        let day = u32::try_from(expires_at_ms / DAY_MS).unwrap_or(u32::MAX);
        let mut file = match self.open_by_day.remove(&day) {
            Some(file) => file,
            None => retry(self.should_retry.unwrap_or(&|_| false), || {
                OpenBodyFile::create(self.body_files, self.version, day)
            })?,
        };
        let offset = file.next_offset().saturating_add(RECORD_HEAD_BYTES as u64);
        file.append(record, crc);
        let location = MessageLocation::InBodyFile {
            file: file.number,
            // `BODY_FILE_BYTES_MAX` keeps files far below 4 GiB.
            offset: u32::try_from(offset).unwrap_or(u32::MAX),
        };
        if file.buffer.len() >= FILE_WRITE_BYTES {
            file.flush(self.should_retry)?;
        }
        if file.next_offset() >= BODY_FILE_BYTES_MAX {
            file.finish(self.should_retry)?;
            self.full.push(file);
        } else {
            self.open_by_day.insert(day, file);
        }
        Ok(location)
    }

    /// Makes all files and their directory entries durable.
    pub(crate) fn finish(self) -> Result<(), BodyError> {
        let mut written = self.full;
        for mut file in self.open_by_day.into_values() {
            file.finish(self.should_retry)?;
            written.push(file);
        }
        for file in &written {
            // With retries, each flush has synced its bytes.
            if self.should_retry.is_some() || planted::BODY_FILES_NOT_SYNCED.is_planted() {
                continue;
            }
            file.file.sync_data().map_err(BodyError::io("sync", &file.path))?;
        }
        if written.is_empty() {
            return Ok(());
        }
        retry(self.should_retry.unwrap_or(&|_| false), || self.body_files.sync_dir())
    }
}

impl OpenBodyFile {
    fn create(
        body_files: &BodyFiles,
        version: BodyFileVersion,
        day: u32,
    ) -> Result<Self, BodyError> {
        let (number, path, file) = body_files.create()?;
        let buffer = BytesMut::from(&format::encode_header(version, body_files.group, day)[..]);
        let blocks = (version == BodyFileVersion::Blocks).then(BlockEncoder::new);
        Ok(Self { number, path, file, buffer, written_bytes: 0, blocks })
    }

    /// The offset of the next record's head.
    fn next_offset(&self) -> u64 {
        match &self.blocks {
            Some(blocks) => blocks.next_offset(),
            None => self.written_bytes.saturating_add(self.buffer.len() as u64),
        }
    }

    fn append(&mut self, record: &[u8], crc: u32) {
        match &mut self.blocks {
            Some(blocks) => blocks.append(record, crc, &mut self.buffer),
            None => format::encode_record(record, crc, &mut self.buffer),
        }
    }

    /// Writes the rest of the file, and frees its buffer.
    fn finish(&mut self, should_retry: Option<RetryRule<'_>>) -> Result<(), BodyError> {
        if let Some(blocks) = self.blocks.take() {
            blocks.finish(&mut self.buffer);
        }
        self.flush(should_retry)?;
        self.buffer = BytesMut::new();
        Ok(())
    }

    fn flush(&mut self, should_retry: Option<RetryRule<'_>>) -> Result<(), BodyError> {
        let bytes = self.buffer.split();
        let write = || write_paced(&*self.file, &bytes, self.written_bytes);
        let written = match should_retry {
            // A failed sync may lose all that was written since the last one, and a second sync would
            // not notice. So the bytes are kept until they are durable, and are written again.
            Some(should_retry) => retry(should_retry, || {
                write()?;
                self.file.sync_data()
            }),
            None => write(),
        };
        written.map_err(BodyError::io("write", &self.path))?;
        self.written_bytes = self.written_bytes.saturating_add(bytes.len() as u64);
        Ok(())
    }
}
