//! The file `disk-history`. `docs/file-format.md` has its byte table.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::DecodeError;
use switchboard_engine::internal::codec::{ByteReader, put_count};
use switchboard_engine::internal::fs::{Files, read_whole, write_atomic};
use switchboard_engine::{FileError, LogOpenError};
use xxhash_rust::xxh3::xxh3_64;

use super::{DiskMark, NodeRuns};
use crate::NodeId;

/// Largest size of the file `disk-history`, which has 48 bytes for each peer.
const DISK_HISTORY_BYTES_MAX: usize = 1 << 20;

const FILE_NAME: &str = "disk-history";
const VERSION: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HistoryFile {
    /// A peer has shown that this disk is an older copy.
    pub(super) is_old: bool,
    pub(super) runs: NodeRuns,
    /// The latest mark of each peer.
    pub(super) marks: BTreeMap<NodeId, DiskMark>,
}

impl HistoryFile {
    pub(super) fn read(files: &dyn Files, dir: &Path) -> Result<Option<Self>, LogOpenError> {
        let file = dir.join(FILE_NAME);
        let bytes = match read_whole(files, &file, DISK_HISTORY_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(fault("read", dir, error)),
        };
        let corrupt = |what| LogOpenError::Corrupt { dir: dir.to_owned(), file, offset: 0, what };
        let content = match bytes.split_last_chunk() {
            Some((content, hash)) if xxh3_64(content) == u64::from_le_bytes(*hash) => content,
            _ => return Err(corrupt("its hash is wrong".to_owned())),
        };
        Self::decode(Bytes::copy_from_slice(content))
            .map(Some)
            .map_err(|it| corrupt(it.to_string()))
    }

    pub(super) fn write(&self, files: &dyn Files, dir: &Path) -> io::Result<()> {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_u8(self.is_old.into());
        self.runs.put(&mut out);
        put_count(&mut out, self.marks.len());
        for (node, mark) in &self.marks {
            out.put_u64_le(*node);
            mark.put(&mut out);
        }
        out.put_u64_le(xxh3_64(&out));
        write_atomic(files, dir, FILE_NAME, &out)
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        reader.version("disk history", VERSION)?;
        let is_old = reader.bool("old disk flag")?;
        let runs = NodeRuns::read(&mut reader)?;
        let marks = reader.list(8 + DiskMark::BYTES, |it| Ok((it.u64()?, DiskMark::read(it)?)))?;
        reader.expect_end()?;
        Ok(Self { is_old, runs, marks: marks.into_iter().collect() })
    }

    /// Whether the files differ at most in the positions of marks.
    pub(super) fn has_same_runs(&self, other: &Self) -> bool {
        let run = |(node, mark): (&NodeId, &DiskMark)| (*node, mark.run_id);
        self.is_old == other.is_old && self.marks.iter().map(run).eq(other.marks.iter().map(run))
    }
}

pub(super) fn fault(action: &'static str, dir: &Path, error: io::Error) -> LogOpenError {
    FileError { action, path: dir.join(FILE_NAME), error: Arc::new(error) }.into()
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::fs::sim::SimFiles;

    use super::*;

    #[test]
    fn version_1_is_unchanged_and_every_flipped_bit_is_reported() {
        let files = SimFiles::new(1);
        let dir = Path::new("/data");
        files.create_dir_all(dir).unwrap();
        assert_eq!(HistoryFile::read(&files, dir).unwrap(), None);
        let mut file = HistoryFile { is_old: true, ..HistoryFile::default() };
        file.runs.begin(5, 6);
        file.marks.insert(2, DiskMark { disk_id: [9; 16], run_number: 3, run_id: 4, position: 7 });
        file.write(&files, dir).unwrap();
        assert_eq!(HistoryFile::read(&files, dir).unwrap(), Some(file));

        let [zero, two, three, four, five, six, seven] =
            [0, 2, 3, 4, 5, 6, 7].map(u64::to_le_bytes);
        let one = 1_u32.to_le_bytes();
        let content =
            [&[1, 1][..], &zero, &one, &five, &six, &one, &two, &[9; 16], &three, &four, &seven];
        let golden = [&content.concat()[..], &xxh3_64(&content.concat()).to_le_bytes()].concat();
        let path = dir.join(FILE_NAME);
        assert_eq!(files.content(&path).unwrap(), golden);
        for offset in 0..golden.len() as u64 {
            files.flip(&path, offset, 4);
            let read = HistoryFile::read(&files, dir);
            assert!(matches!(read, Err(LogOpenError::Corrupt { .. })), "{offset}: {read:?}");
            files.flip(&path, offset, 4);
        }
    }
}
