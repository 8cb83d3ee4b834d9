//! Snapshots in temporary files, and their progress, for the status and for noticing a stall.
//!
//! A snapshot is stored in *pieces*, each a file of its own. So an import can give back the space of
//! what it has read, and the snapshot is never on the disk twice.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use switchboard_engine::internal::{
    budget::{BackgroundBudget, Urgency},
    fs::{FileHandle, Files, OpenMode, RetryRule, retry, write_paced},
};

const SNAPSHOT_PIECE_BYTES: u64 = 16 << 20;
const SUFFIX: &str = ".snapshot";

/// Operators and other programs may keep files of their own in a folder with so common a name.
fn is_piece_name(name: &str) -> bool {
    name.strip_suffix(SUFFIX)
        .is_some_and(|number| number.len() >= 8 && number.parse::<u64>().is_ok())
}

/// The folder that has the pieces of all snapshots of a node.
pub(super) struct PieceFolder {
    files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    pub(super) budget: Arc<BackgroundBudget>,
    pub(super) piece_bytes: u64,
    next_piece: AtomicU64,
}

impl PieceFolder {
    /// Creates the folder, and deletes the pieces that a crash has left in it.
    pub(super) fn open(
        files: Arc<dyn Files>,
        dir: PathBuf,
        budget: Arc<BackgroundBudget>,
    ) -> io::Result<Self> {
        files.create_dir_all(&dir)?;
        for name in files.list(&dir)?.into_iter().filter(|name| is_piece_name(name)) {
            files.remove(&dir.join(name))?;
        }
        Ok(Self { files, dir, budget, piece_bytes: SNAPSHOT_PIECE_BYTES, next_piece: 0.into() })
    }

    fn create_piece(&self) -> io::Result<(PathBuf, FileStream)> {
        let number = self.next_piece.fetch_add(1, Relaxed);
        let path = self.dir.join(format!("{number:08}{SUFFIX}"));
        let handle = self.files.open(&path, OpenMode::CreateNew)?;
        Ok((path, FileStream::new(handle)))
    }

    fn delete_piece(&self, path: &Path) {
        let held = self.budget.hold_file(&*self.files, path);
        if let Err(error) = self.files.remove(path) {
            tracing::warn!(path = %path.display(), %error, "snapshot file not deleted");
        }
        if let Some(file) = held {
            self.budget.free_later(file);
        }
    }
}

/// The bytes of one snapshot. Dropping it deletes its pieces.
pub(super) struct TemporaryFile {
    folder: Arc<PieceFolder>,
    /// The pieces by their offset in the snapshot. The lock is held for one access.
    pieces: Mutex<BTreeMap<u64, PathBuf>>,
    pub(super) progress: Arc<FileProgress>,
}

impl TemporaryFile {
    /// Returns an empty file, and its only writer.
    pub(super) fn create(folder: Arc<PieceFolder>) -> io::Result<(Arc<Self>, PieceWriter)> {
        let (path, piece) = folder.create_piece()?;
        let pieces = Mutex::new(BTreeMap::from([(0, path)]));
        let file = Arc::new(Self { folder, pieces, progress: Arc::default() });
        Ok((Arc::clone(&file), PieceWriter { file, piece }))
    }

    /// The file must be complete.
    pub(super) fn reader_from(self: &Arc<Self>, position: u64) -> PieceReader {
        PieceReader { file: Arc::clone(self), position, piece: None }
    }

    /// Reads a complete file for the last time.
    pub(super) fn drain<'a>(self: &Arc<Self>, should_retry: RetryRule<'a>) -> DrainingReader<'a> {
        DrainingReader { reader: self.reader_from(0), should_retry }
    }

    fn open_piece(&self, position: u64) -> io::Result<FileStream> {
        let start = position - position % self.folder.piece_bytes;
        let path = self.pieces.lock().get(&start).cloned();
        let path = path.ok_or_else(|| io::Error::other("the snapshot has been imported before"))?;
        let handle = self.folder.files.open(&path, OpenMode::Read)?;
        Ok(FileStream { handle, position: position - start })
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        for path in self.pieces.get_mut().values() {
            self.folder.delete_piece(path);
        }
    }
}

pub(super) struct PieceWriter {
    file: Arc<TemporaryFile>,
    piece: FileStream,
}

impl PieceWriter {
    /// Syncs the last piece. Each earlier piece was synced when it became full.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.piece.handle.sync_data()
    }
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let TemporaryFile { folder, pieces, progress } = &*self.file;
        let _job = folder.budget.begin_job(Urgency::Normal, 0);
        if self.piece.position == folder.piece_bytes {
            let (path, piece) = folder.create_piece()?;
            pieces.lock().insert(progress.size(), path);
            self.piece = piece;
        }
        let room = (folder.piece_bytes - self.piece.position) as usize;
        let written = self.piece.write(&bytes[..bytes.len().min(room)])?;
        progress.note_written(progress.size() + written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct PieceReader {
    file: Arc<TemporaryFile>,
    position: u64,
    /// `None` until the piece at `position` is opened, and after its last byte.
    piece: Option<FileStream>,
}

impl Read for PieceReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let size = self.file.progress.size();
        if self.position >= size {
            return Ok(0);
        }
        let mut piece = match self.piece.take() {
            Some(piece) => piece,
            None => self.file.open_piece(self.position)?,
        };
        let read = piece.read(bytes)?;
        self.position += read as u64;
        self.file.progress.note_read(self.position);
        if self.position < size && piece.position < self.file.folder.piece_bytes {
            self.piece = Some(piece);
        }
        Ok(read)
    }
}

/// Deletes each piece after its last byte.
pub(super) struct DrainingReader<'a> {
    reader: PieceReader,
    should_retry: RetryRule<'a>,
}

impl Read for DrainingReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = retry(self.should_retry, || self.reader.read(bytes))?;
        if self.reader.piece.is_none() {
            let first = self.reader.file.pieces.lock().pop_first();
            if let Some((_, path)) = first {
                self.reader.file.folder.delete_piece(&path);
            }
        }
        Ok(read)
    }
}

/// Sequential reads and writes on a file handle.
pub(crate) struct FileStream {
    handle: Arc<dyn FileHandle>,
    position: u64,
}

impl FileStream {
    pub(crate) fn new(handle: Arc<dyn FileHandle>) -> Self {
        Self { handle, position: 0 }
    }
}

impl Read for FileStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.handle.read_at(bytes, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Write for FileStream {
    /// Syncs on the way, although a snapshot need not be durable. Otherwise the system would write
    /// gigabytes at once, and the log's syncs would wait for them.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_paced(&*self.handle, bytes, self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How far a snapshot is written, and where it was last read. It may outlive the snapshot.
#[derive(Debug, Default)]
pub(crate) struct FileProgress {
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
    /// An estimate of the size while a stream is exported, and otherwise 0.
    expected_bytes: AtomicU64,
}

impl FileProgress {
    pub(super) fn expecting(bytes: u64) -> Self {
        Self { expected_bytes: bytes.max(1).into(), ..Self::default() }
    }

    /// The size in bytes. An unfinished stream gives an estimate, which is above its bytes so far.
    pub(crate) fn size(&self) -> u64 {
        match self.expected_bytes.load(Relaxed) {
            0 => self.written_bytes.load(Relaxed),
            expected => expected.max(self.written_bytes.load(Relaxed) + 1),
        }
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    pub(super) fn note_written(&self, end: u64) {
        self.written_bytes.store(end, Relaxed);
    }

    pub(super) fn note_read(&self, end: u64) {
        self.read_bytes.store(end, Relaxed);
    }

    pub(super) fn note_complete(&self) {
        self.expected_bytes.store(0, Relaxed);
    }
}
