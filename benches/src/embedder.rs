//! `switchboard-embedder probe NAME ARGUMENTS` runs a probe as a program that embeds the store
//! would: with the system's allocator.

#![forbid(unsafe_code)]

use anyhow::{Result, bail};
use switchboard_benches::rows;

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match &arguments[..] {
        [command, name, arguments] if command == "probe" => rows::run_probe(name, arguments),
        _ => bail!("`switchboard-benches report` starts this program"),
    }
}
