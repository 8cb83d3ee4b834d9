//! `C11.disturbed`: the latency of messages while other clients misbehave.
//!
//! Devices send 2,000 messages per second, alternately without and with misbehaving
//! clients. These clients open 100 connections per second, split evenly among five kinds:
//! - to the gateway: TLS 1.2, an oversized handshake, and a handshake that stalls;
//! - to the store: 2,000 requests that are reset at once, and 800 KB of headers.

mod bad_requests;

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use self::bad_requests::{header_flood, oversized_handshake, rapid_resets, tls12_handshake};
use crate::deployment::{BenchReport, DeploymentSecurity, FullDeployment};
use crate::entry::{ReportEntry, cost};
use crate::measure::median;
use crate::run::BenchRun;

const ROUNDS: u64 = 3;
const SECONDS: u64 = 4;
/// The time between two connections of the same kind.
const CONNECTION_INTERVAL: Duration = Duration::from_millis(50);
/// How long a server may take to close the connection of a bad request.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn measure(run: &BenchRun) -> Result<[ReportEntry; 2]> {
    let deployment = FullDeployment::start(run, 1, DeploymentSecurity::DeviceTls)?;
    let seconds = run.scaled_seconds(SECONDS).to_string();
    let load = ["--devices", "200", "--rate", "2000", "--warmup", "1", "--seconds", &seconds];
    let gateway = deployment.gateway_addresses()?;
    let store = deployment.store_addresses();
    let mut calm = Vec::new();
    let mut disturbed = Vec::new();
    for _ in 0..run.scaled(ROUNDS).max(1) {
        calm.push(deployment.bench_messages(&load)?);
        disturbed.push(thread::scope(|scope| {
            let messages = scope.spawn(|| deployment.bench_messages(&load));
            misbehave(gateway.trim_start_matches("tls://"), &store, || messages.is_finished())?;
            messages.join().map_err(|_| anyhow!("the thread of the load generator panicked"))?
        })?);
    }
    Ok([50, 99].map(|percentile| {
        let latency = |reports: &[BenchReport]| {
            let path = format!("latency_ms.p{percentile}");
            median(&mut reports.iter().map(|report| report.number(&path)).collect::<Vec<_>>())
        };
        let description = format!("latency while other clients misbehave, p{percentile}");
        cost(&format!("C11.disturbed{percentile}"), description, latency(&disturbed), "ms")
            .baseline("without them", latency(&calm))
    }))
}

fn misbehave(gateway: &str, store: &str, is_done: impl Fn() -> bool) -> io::Result<()> {
    let requests = [
        (gateway, tls12_handshake()),
        (gateway, oversized_handshake()),
        (store, rapid_resets()),
        (store, header_flood()),
    ];
    let mut stalled = Vec::new();
    let mut due = Instant::now();
    while !is_done() {
        for (address, request) in &requests {
            send_until_closed(address, request)?;
        }
        let mut client = TcpStream::connect(gateway)?;
        client.write_all(&tls12_handshake()[..10])?;
        stalled.push(client);
        due += CONNECTION_INTERVAL;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Sends `request` and waits for the server to close the connection. Fails if it stays open.
fn send_until_closed(address: &str, request: &[u8]) -> io::Result<()> {
    let mut client = TcpStream::connect(address)?;
    client.set_read_timeout(Some(CLOSE_TIMEOUT))?;
    client.set_write_timeout(Some(CLOSE_TIMEOUT))?;
    match client.write_all(request).and_then(|()| io::copy(&mut client, &mut io::sink())) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::Error::other(format!(
            "{address} did not close the connection of a bad request"
        ))),
        // A server that closes a connection with unread bytes resets it.
        _ => Ok(()),
    }
}
