//! Systems that Switchboard is compared with, configured for the same work and the same guarantees.

pub(crate) mod bare_writer;
pub mod embedded_queues;
#[cfg(feature = "peers")]
pub(crate) mod embedded_values;
pub mod etcd;
pub(crate) mod floor;
pub mod mqtt;
pub mod nats;
pub mod redis;
pub mod server;
pub mod session_tables;
pub(crate) mod value_store;
pub mod xmpp;

use std::process::Command;

use anyhow::Result;

/// The error of a peer whose program or crate is missing.
#[derive(Debug)]
pub struct NotInstalled;

impl std::fmt::Display for NotInstalled {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("not installed")
    }
}

impl std::error::Error for NotInstalled {}

/// A peer with its figures, or with the reason why it has none.
#[derive(Debug)]
pub struct PeerOutcome<T> {
    /// The peer and its configuration, as the report shows them.
    pub name: String,
    /// What was measured.
    pub figures: Result<T>,
}

impl<T> PeerOutcome<T> {
    /// Keeps the result of a measurement.
    pub fn new(name: &str, figures: Result<T>) -> Self {
        Self { name: name.to_owned(), figures }
    }

    /// Names the peer after the installed `redis-server`, which may be Valkey.
    pub(crate) fn of_redis(setup: &str, figures: Result<T>) -> Self {
        Self::of_program(redis::PROGRAM, setup, figures)
    }

    /// Names the peer after the installed `etcd`.
    pub(crate) fn of_etcd(setup: &str, figures: Result<T>) -> Self {
        Self::of_program(etcd::PROGRAM, setup, figures)
    }

    fn of_program(program: &str, setup: &str, figures: Result<T>) -> Self {
        let output = Command::new(program).arg("--version").output().ok();
        let release = output.and_then(|it| parse_release(&String::from_utf8_lossy(&it.stdout)));
        let release = release.as_deref().unwrap_or(program);
        Self { name: format!("{release}, {setup}"), figures }
    }
}

/// Finds the product and its version in the output of `--version`.
fn parse_release(output: &str) -> Option<String> {
    let mut words = output.split([' ', '=', '\n']);
    let product = words.next()?;
    let version = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()))?;
    Some(format!("{product} {version}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_the_name_and_the_version_that_its_program_prints() {
        for (output, release) in [
            ("Redis server v=8.8.0 sha=46690297:0 bits=64\n", Some("Redis 8.8.0")),
            ("Valkey server v=9.1.0 sha=30d80890:0 bits=64\n", Some("Valkey 9.1.0")),
            ("etcd Version: 3.4.23\nGo Version: go1.19.8\n", Some("etcd 3.4.23")),
            ("", None),
        ] {
            assert_eq!(parse_release(output).as_deref(), release);
        }
    }
}
