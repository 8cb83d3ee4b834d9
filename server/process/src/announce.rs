//! Lines on standard output that scripts wait for. Log lines go to standard error.

use std::{io::Write, net::SocketAddr};

/// Prints `listening NAME ADDRESS`.
pub fn announce(name: &str, address: SocketAddr) {
    print_line(format_args!("listening {name} {address}"));
}

/// Prints `ready`. Call this after all addresses are printed.
pub fn ready() {
    print_line(format_args!("ready"));
}

/// Prints a line to standard output. Ignores errors, so that the server keeps running if the script
/// has closed the pipe.
fn print_line(line: std::fmt::Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
