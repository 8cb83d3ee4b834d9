//! Reads the input on a thread of its own.

use std::{fs::File, io, thread};

use tokio::sync::mpsc;

use crate::descriptor;

/// The size of one read from the input.
const READ_BYTES_MAX: usize = 64 * 1024;
/// The reads that wait to be parsed.
const READS_AHEAD_MAX: usize = 128;

/// The results of the reads. The channel closes at the end of the input.
pub(crate) type InputReads = mpsc::Receiver<io::Result<Vec<u8>>>;

/// A blocked read cannot be cancelled, so the thread is never joined.
pub(crate) fn start_reading(input: File) -> io::Result<InputReads> {
    let (sender, reads) = mpsc::channel(READS_AHEAD_MAX);
    thread::Builder::new().name("pipe-input".to_owned()).spawn(move || {
        let mut buffer = vec![0; READ_BYTES_MAX];
        loop {
            let read = match descriptor::read(&input, &mut buffer) {
                Ok(0) => return,
                Ok(count) => Ok(buffer[..count].to_vec()),
                Err(error) => Err(error),
            };
            if sender.blocking_send(read).is_err() {
                return;
            }
        }
    })?;
    Ok(reads)
}
