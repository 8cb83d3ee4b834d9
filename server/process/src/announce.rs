//! Lines on standard output that scripts wait for. Log lines go to standard error.

use std::{
    ffi::OsStr,
    io::{self, Write},
    net::SocketAddr,
    os::unix::net::UnixDatagram,
};

/// Prints `listening NAME ADDRESS`.
pub fn announce(name: &str, address: SocketAddr) {
    print_line(format_args!("listening {name} {address}"));
}

/// Prints `ready`. Call this after all addresses are printed.
pub fn ready() {
    print_line(format_args!("ready"));
}

/// Tells systemd that the server listens, if systemd asks for that (`sd_notify(3)`).
pub fn notify_service_manager() {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send_ready(&socket)
    {
        tracing::warn!(%error, "cannot tell the service manager that the server listens");
    }
}

fn send_ready(address: &OsStr) -> io::Result<usize> {
    const READY: &[u8] = b"READY=1";
    let socket = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = address.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr};
        return socket.send_to_addr(READY, &SocketAddr::from_abstract_name(name)?);
    }
    socket.send_to(READY, address)
}

/// Prints a line to standard output. Ignores errors, so that the server keeps running if the script
/// has closed the pipe.
fn print_line(line: std::fmt::Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
