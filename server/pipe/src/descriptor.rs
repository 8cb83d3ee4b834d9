//! Reads and writes on a pipe, a socket, a terminal or a file.
//!
//! A parent can pass a descriptor that does not block, as Node.js does with its own. The parent shares
//! that flag, so it must stay as it is.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Write as _},
    os::fd::AsFd,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::retry_on_intr,
};

#[cfg(target_os = "linux")]
const CURRENT_OFFSET: u64 = u64::MAX;

/// Blocks. Returns 0 at the end of the input.
pub(crate) fn read(file: &File, buffer: &mut [u8]) -> io::Result<usize> {
    match call_when_ready(file, PollFlags::IN, |mut file| file.read(buffer)) {
        Err(error) if is_closed_by_parent(&error) => Ok(0),
        result => result,
    }
}

/// Like [`read`], and never blocks. Fails if the system or the descriptor has no such call.
#[cfg(target_os = "linux")]
pub(crate) fn try_read(input: impl AsFd, buffer: &mut [u8]) -> io::Result<usize> {
    use rustix::io::{ReadWriteFlags, preadv2};

    let mut buffers = [io::IoSliceMut::new(buffer)];
    Ok(preadv2(input, &mut buffers, CURRENT_OFFSET, ReadWriteFlags::NOWAIT)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn try_read(_input: impl AsFd, _buffer: &mut [u8]) -> io::Result<usize> {
    Err(ErrorKind::Unsupported.into())
}

/// Blocks until it has written at least one byte, and returns the count.
pub(crate) fn write(file: &File, bytes: &[u8]) -> io::Result<usize> {
    match call_when_ready(file, PollFlags::OUT, |mut file| file.write(bytes))? {
        0 => Err(ErrorKind::WriteZero.into()),
        count => Ok(count),
    }
}

/// Writes what the kernel takes at once, and returns the count. That is 0 after an error, and if the
/// system or the descriptor has no such call.
#[cfg(target_os = "linux")]
pub(crate) fn try_write(file: &File, bytes: &[u8]) -> usize {
    use rustix::io::{ReadWriteFlags, pwritev2};

    pwritev2(file, &[io::IoSlice::new(bytes)], CURRENT_OFFSET, ReadWriteFlags::NOWAIT).unwrap_or(0)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn try_write(_file: &File, _bytes: &[u8]) -> usize {
    0
}

pub(crate) fn is_closed_by_parent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// True if the parent has closed its end. An idle child would notice that only at its next write.
pub(crate) fn has_lost_reader(output: &File) -> bool {
    let mut descriptors = [PollFd::new(output, PollFlags::empty())];
    let is_polled = poll(&mut descriptors, Some(&Timespec::default())).is_ok();
    is_polled && descriptors[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

fn call_when_ready(
    file: &File,
    readiness: PollFlags,
    mut call: impl FnMut(&File) -> io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match call(file) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                retry_on_intr(|| poll(&mut [PollFd::new(file, readiness)], None))?;
            }
            result => return result,
        }
    }
}

/// The written bytes that still wait in the kernel, if the system tells. For a socket, which is what
/// Node.js gives its children, the count includes the kernel's overhead.
#[cfg(target_os = "linux")]
pub(crate) fn count_unread_bytes(output: &File) -> Option<u64> {
    use std::os::unix::fs::FileTypeExt as _;

    let file_type = output.metadata().ok()?.file_type();
    if file_type.is_fifo() {
        rustix::io::ioctl_fionread(output).ok()
    } else if file_type.is_socket() {
        switchboard_engine::internal::os::count_queued_socket_bytes(output).ok()
    } else {
        None
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn count_unread_bytes(_output: &File) -> Option<u64> {
    None
}
