//! Opens, connects and ends sockets. The simulation has only TCP over IPv4.

use std::ffi::{c_int, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::{sockaddr_in, socklen_t};

use super::{fail, is_real, simulate};
use crate::kernel::Errno;
use crate::kernel::descriptors::ObjectKind;
use crate::kernel::mode::is_simulated;

/// # Safety
/// `address` must be a readable IPv4 address.
unsafe fn read_address(address: *const sockaddr_in) -> SocketAddrV4 {
    // SAFETY: see above.
    let address = unsafe { address.read_unaligned() };
    let ip = Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr));
    SocketAddrV4::new(ip, u16::from_be(address.sin_port))
}

/// # Safety
/// `place` must be null, or have as many writable bytes as `size` says.
unsafe fn write_result<T>(value: T, place: *mut T, size: *mut socklen_t) {
    if place.is_null() {
        return;
    }
    // SAFETY: see above. The size is checked first.
    unsafe {
        assert!(size.read() as usize >= size_of::<T>(), "the buffer for a result is too small");
        place.write_unaligned(value);
        size.write(size_of::<T>() as socklen_t);
    }
}

fn encode_address(address: SocketAddrV4) -> sockaddr_in {
    sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    }
}

#[unsafe(no_mangle)]
extern "C" fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
    if !is_simulated() {
        return_real!(SYS_socket, family, kind, protocol);
    }
    let is_stream = kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) == libc::SOCK_STREAM;
    if family != libc::AF_INET || !is_stream {
        return fail(Errno(libc::EAFNOSUPPORT));
    }
    simulate(|kernel| {
        let host = kernel.current_host();
        let socket = kernel.network.open(host);
        Ok(kernel.descriptors.open(host, ObjectKind::Socket(socket)))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(
    descriptor: c_int,
    address: *const sockaddr_in,
    size: socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_bind, descriptor, address, size);
    }
    // SAFETY: the address has the family of its socket.
    let address = unsafe { read_address(address) };
    simulate(|kernel| {
        kernel.network.bind(kernel.descriptors.find_socket(descriptor)?, address)?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn listen(descriptor: c_int, backlog: c_int) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_listen, descriptor, backlog);
    }
    simulate(|kernel| {
        kernel.network.listen(kernel.descriptors.find_socket(descriptor)?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    descriptor: c_int,
    address: *mut sockaddr_in,
    size: *mut socklen_t,
    flags: c_int,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_accept4, descriptor, address, size, flags);
    }
    simulate(|kernel| {
        let socket = kernel.network.accept(kernel.descriptors.find_socket(descriptor)?)?;
        let peer = kernel.network.peer_address(socket).map_err(|_| Errno(libc::ECONNABORTED))?;
        // SAFETY: the buffer and its size are the caller's.
        unsafe { write_result(encode_address(peer), address, size) };
        Ok(kernel.descriptors.open(kernel.current_host(), ObjectKind::Socket(socket)))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(
    descriptor: c_int,
    address: *const sockaddr_in,
    size: socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_connect, descriptor, address, size);
    }
    // SAFETY: the address has the family of its socket.
    let address = unsafe { read_address(address) };
    simulate(|kernel| {
        let socket = kernel.descriptors.find_socket(descriptor)?;
        kernel.network.begin_connecting(socket, address, kernel.now);
        Err(Errno(libc::EINPROGRESS))
    })
}

#[unsafe(no_mangle)]
extern "C" fn shutdown(descriptor: c_int, directions: c_int) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_shutdown, descriptor, directions);
    }
    simulate(|kernel| {
        let socket = kernel.descriptors.find_socket(descriptor)?;
        kernel.network.peer_address(socket)?;
        if directions != libc::SHUT_WR {
            kernel.network.end_reading(socket);
        }
        if directions != libc::SHUT_RD {
            kernel.network.end_writing(socket, kernel.now);
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(
    descriptor: c_int,
    address: *mut sockaddr_in,
    size: *mut socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_getsockname, descriptor, address, size);
    }
    simulate(|kernel| {
        let local = kernel.network.local_address(kernel.descriptors.find_socket(descriptor)?);
        // SAFETY: the buffer and its size are the caller's.
        unsafe { write_result(encode_address(local), address, size) };
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(
    descriptor: c_int,
    address: *mut sockaddr_in,
    size: *mut socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_getpeername, descriptor, address, size);
    }
    simulate(|kernel| {
        let peer = kernel.network.peer_address(kernel.descriptors.find_socket(descriptor)?)?;
        // SAFETY: the buffer and its size are the caller's.
        unsafe { write_result(encode_address(peer), address, size) };
        Ok(0)
    })
}

/// Only the error of a socket can be read.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    descriptor: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_int,
    size: *mut socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_getsockopt, descriptor, level, name, value, size);
    }
    if level != libc::SOL_SOCKET || name != libc::SO_ERROR {
        return fail(Errno(libc::ENOPROTOOPT));
    }
    simulate(|kernel| {
        let error = kernel.network.error(kernel.descriptors.find_socket(descriptor)?);
        // SAFETY: the buffer and its size are the caller's.
        unsafe { write_result(error.map_or(0, |Errno(code)| code), value, size) };
        Ok(0)
    })
}

/// Options have no effect. In particular, TCP sends no keepalive probes.
#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    descriptor: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    size: socklen_t,
) -> c_int {
    if is_real(descriptor) {
        return_real!(SYS_setsockopt, descriptor, level, name, value, size);
    }
    0
}
