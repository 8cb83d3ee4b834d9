//! The calls that take any kind of descriptor, and those that move the bytes of a socket.

use std::ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_void};

use super::{fail, is_real, simulate};
use crate::kernel::mode::is_simulated;
use crate::kernel::{Errno, SMALL_MACHINE_ROOT, WEBHOOK_SECRET_FILE};

/// A host sees no file of the machine, because that could change a run. Nodes have simulated disks.
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    // SAFETY: the caller passes a string that ends with a zero.
    let name = unsafe { CStr::from_ptr(path) }.to_bytes();
    let is_visible =
        name == WEBHOOK_SECRET_FILE.as_bytes() || name.starts_with(SMALL_MACHINE_ROOT.as_bytes());
    if !is_simulated() || is_visible {
        return_real!(SYS_open, path, flags, mode);
    }
    fail(Errno(libc::ENOENT))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(descriptor: c_int) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_close, descriptor);
    }
    simulate(|kernel| {
        kernel.descriptors.close(descriptor, &mut kernel.network, kernel.now).map(|()| 0)
    })
}

/// Simulated descriptors never block, whatever their flags are set to.
#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(descriptor: c_int, command: c_int, argument: usize) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_fcntl, descriptor, command, argument);
    }
    simulate(|kernel| {
        let object = kernel.descriptors.find(descriptor)?;
        match command {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => Ok(kernel.descriptors.add_descriptor(object)),
            libc::F_GETFL => Ok(libc::O_RDWR | libc::O_NONBLOCK),
            libc::F_GETFD | libc::F_SETFD | libc::F_SETFL => Ok(0),
            _ => Err(Errno(libc::EINVAL)),
        }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl64(descriptor: c_int, command: c_int, argument: usize) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe { fcntl(descriptor, command, argument) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ioctl(descriptor: c_int, request: c_ulong, argument: usize) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_ioctl, descriptor, request, argument);
    }
    if request == libc::FIONBIO { 0 } else { fail(Errno(libc::ENOTTY)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(descriptor: c_int, buffer: *mut c_void, count: usize) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_read, descriptor, buffer, count);
    }
    // SAFETY: the arguments are the caller's.
    unsafe { recv(descriptor, buffer.cast(), count, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(descriptor: c_int, buffer: *mut u8, count: usize, flags: c_int) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_recvfrom, descriptor, buffer, count, flags);
    }
    simulate(|kernel| {
        let socket = kernel.descriptors.find_socket(descriptor)?;
        let bytes = kernel.network.peek(socket, count)?;
        let count = bytes.len();
        // SAFETY: the buffer has room for the bytes, and is no part of the kernel.
        unsafe { buffer.copy_from_nonoverlapping(bytes.as_ptr(), count) };
        if flags & libc::MSG_PEEK == 0 {
            kernel.network.consume(socket, count);
        }
        Ok(count.cast_signed())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, bytes: *const c_void, count: usize) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_write, descriptor, bytes, count);
    }
    // SAFETY: the caller has this many readable bytes.
    write_simulated(descriptor, unsafe { borrow_slice(bytes.cast(), count) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(
    descriptor: c_int,
    bytes: *const u8,
    count: usize,
    flags: c_int,
) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_sendto, descriptor, bytes, count, flags);
    }
    // SAFETY: the arguments are the caller's.
    unsafe { write(descriptor, bytes.cast(), count) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(descriptor: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_writev, descriptor, parts, count);
    }
    let mut bytes = Vec::new();
    // SAFETY: the caller has this many readable parts.
    for part in unsafe { borrow_slice(parts, count as usize) } {
        // SAFETY: each part describes readable bytes.
        bytes.extend_from_slice(unsafe { borrow_slice(part.iov_base.cast(), part.iov_len) });
    }
    write_simulated(descriptor, &bytes)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(descriptor: c_int, message: &libc::msghdr, flags: c_int) -> isize {
    if is_real(descriptor) {
        return_real!(SYS_sendmsg, descriptor, std::ptr::from_ref(message), flags);
    }
    // SAFETY: the parts are the caller's.
    unsafe { writev(descriptor, message.msg_iov, message.msg_iovlen as c_int) }
}

/// # Safety
/// Unless `count` is 0, `first` must point to that many items, which outlive the slice.
unsafe fn borrow_slice<'a, T>(first: *const T, count: usize) -> &'a [T] {
    // SAFETY: see above. C allows null for an empty buffer, and Rust does not.
    if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(first, count) } }
}

fn write_simulated(descriptor: c_int, bytes: &[u8]) -> isize {
    simulate(|kernel| {
        let object = kernel.descriptors.find(descriptor)?;
        let Ok(socket) = kernel.descriptors.find_socket(descriptor) else {
            // Besides sockets, only eventfds are written to.
            kernel.descriptors.note_change(object);
            return Ok(bytes.len().cast_signed());
        };
        let count = kernel.network.write(socket, bytes, kernel.now)?;
        kernel.add_to_hash(crc32fast::hash(&bytes[..count]).into());
        Ok(count.cast_signed())
    })
}
