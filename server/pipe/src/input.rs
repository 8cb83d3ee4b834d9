//! Reads the input: on the event loop if the system can do that without blocking, and otherwise on a
//! thread. At a low rate, waking a thread costs more than the lines that it reads.

use std::{fs::File, future::poll_fn, io, thread};

use tokio::{net::unix::pipe, sync::mpsc};

use crate::descriptor;

/// The size of one read from the input.
const READ_BYTES_MAX: usize = 64 * 1024;
/// The reads of the thread that wait to be parsed.
const READS_AHEAD_MAX: usize = 128;

enum InputSource {
    /// A pipe or a socket.
    EventLoop(pipe::Receiver),
    /// The results of the thread's reads. The channel closes at the end of the input.
    Thread(mpsc::Receiver<io::Result<Vec<u8>>>),
}

pub(crate) struct PipeInput {
    file: File,
    source: InputSource,
    buffer: Vec<u8>,
}

impl PipeInput {
    pub(crate) fn open(file: File) -> io::Result<Self> {
        let source = match register_with_event_loop(&file) {
            Some(receiver) => InputSource::EventLoop(receiver),
            None => start_thread(&file)?,
        };
        Ok(Self { file, source, buffer: vec![0; READ_BYTES_MAX] })
    }

    /// Returns no bytes at the end of the input. Nothing is lost if the future is dropped.
    pub(crate) async fn read(&mut self) -> io::Result<&[u8]> {
        if let InputSource::EventLoop(receiver) = &self.source {
            match read_when_ready(receiver, &mut self.buffer).await {
                Ok(count) => return Ok(&self.buffer[..count]),
                // Terminals and the pipes of older kernels refuse such a read. If the input itself has
                // failed, the thread reports that.
                Err(_) => self.source = start_thread(&self.file)?,
            }
        }
        if let InputSource::Thread(reads) = &mut self.source {
            self.buffer = reads.recv().await.transpose()?.unwrap_or_default();
        }
        Ok(&self.buffer)
    }
}

/// `None` for a file, and on a system without [`descriptor::try_read`].
fn register_with_event_loop(file: &File) -> Option<pipe::Receiver> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    // The checked call would refuse a socket, and would change the flags that the parent shares.
    pipe::Receiver::from_file_unchecked(file.try_clone().ok()?).ok()
}

async fn read_when_ready(receiver: &pipe::Receiver, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        poll_fn(|context| receiver.poll_read_ready(context)).await?;
        match receiver.try_io(|| descriptor::try_read(receiver, buffer)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

/// A blocked read cannot be cancelled, so the thread is never joined.
fn start_thread(file: &File) -> io::Result<InputSource> {
    let input = file.try_clone()?;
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
    Ok(InputSource::Thread(reads))
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write as _,
        os::{fd::OwnedFd, unix::net::UnixStream},
    };

    use futures::FutureExt as _;

    use super::*;

    async fn read_until_closed(mut input: PipeInput, mut parent: File) {
        for line in [b"first\n", b"later\n"] {
            assert!(input.read().now_or_never().is_none());
            parent.write_all(line).unwrap();
            assert_eq!(input.read().await.unwrap(), line);
        }
        drop(parent);
        assert_eq!(input.read().await.unwrap(), b"");
    }

    fn to_file(end: impl Into<OwnedFd>) -> File {
        end.into().into()
    }

    #[tokio::test]
    async fn a_pipe_or_a_socket_that_blocks_does_not_block_the_event_loop() {
        let (child, parent) = io::pipe().unwrap();
        read_until_closed(PipeInput::open(to_file(child)).unwrap(), to_file(parent)).await;
        let (child, parent) = UnixStream::pair().unwrap();
        read_until_closed(PipeInput::open(to_file(child)).unwrap(), to_file(parent)).await;
    }

    #[tokio::test]
    async fn a_file_is_read_to_its_end() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let mut input = PipeInput::open(File::open(path).unwrap()).unwrap();
        assert_eq!(input.read().await.unwrap(), std::fs::read(path).unwrap());
        assert_eq!(input.read().await.unwrap(), b"");
    }
}
