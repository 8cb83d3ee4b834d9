//! C12: idle connections and their memory.
//!
//! One gateway has 15,000 connections from `switchboard bench connections`, first without and then
//! with TLS; its resident memory is read before and after they are opened. Then 56 gateways have a
//! million connections. Each device must receive its welcome and be found by a look-up, and a
//! thousand random devices send each other a message. Devices send a keepalive every ten minutes.
//! The peers are mosquitto and ejabberd.

use anyhow::Result;

use crate::deployment::{BenchReport, DeploymentSecurity, FullDeployment, pid_list};
use crate::entry::{ReportEntry, cost, count};
use crate::peers::PeerOutcome;
use crate::peers::mqtt::Mosquitto;
use crate::peers::server::PeerMessenger;
use crate::peers::xmpp::Ejabberd;
use crate::run::BenchRun;

const CONNECTIONS: u64 = 15_000;
/// Keeps each gateway below the limit of 20,000 open files per process.
const CONNECTIONS_PER_GATEWAY_MAX: u64 = 18_000;
const MANY_CONNECTIONS: u64 = 1_000_000;
const MANY_GATEWAYS: u64 = 56;
/// Number of messages that devices exchange in the run with a million connections.
const MESSAGES: u64 = 1_000;
/// ejabberd gets fewer connections than the other servers, because it needs about fifty times as
/// much memory per connection.
const EJABBERD_CONNECTIONS: u64 = 3_000;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    run.print_progress("C12: without TLS");
    let count = run.scaled(CONNECTIONS);
    let plain = open_connections(run, 1, count, DeploymentSecurity::Open, &[])?;
    run.print_progress("C12: with TLS");
    let tls = open_connections(run, 1, count, DeploymentSecurity::DeviceTls, &[])?;
    run.print_progress("C12: mosquitto");
    let mosquitto = measure_peer::<Mosquitto>(run, count);
    run.print_progress("C12: ejabberd");
    let ejabberd = measure_peer::<Ejabberd>(run, run.scaled(EJABBERD_CONNECTIONS));
    let many = open_many_connections(run)?;
    let bytes = |id: &str, description: &str, report: &BenchReport| {
        cost(id, description, report.number("bytes_per_connection"), "B")
    };
    let idle = "memory of the server per idle connection";
    let mut entries = vec![
        bytes("C12.plain", idle, &plain).target(1_200.0).peer(&mosquitto, |bytes| *bytes),
        bytes("C12.plain.xmpp", idle, &plain).peer(&ejabberd, |bytes| *bytes),
        bytes("C12.tls", "the same with TLS", &tls).target(5_000.0),
        bytes("C12.many.each", "resident memory of all gateways per connection", &many),
    ];
    entries.extend(build_many_connection_entries(&many, run.scaled(MANY_CONNECTIONS)));
    Ok(entries)
}

fn measure_peer<P: PeerMessenger>(run: &BenchRun, count: u64) -> PeerOutcome<f64> {
    let bytes = P::with_servers(run, |servers| servers.measure_idle_bytes::<P>(count as usize));
    PeerOutcome::new(P::NAME, bytes)
}

fn open_many_connections(run: &BenchRun) -> Result<BenchReport> {
    let gateways = run.scaled(MANY_GATEWAYS).max(1);
    let count = run.scaled(MANY_CONNECTIONS).min(gateways * CONNECTIONS_PER_GATEWAY_MAX);
    run.print_progress(format_args!("C12: {count} connections to {gateways} gateways"));
    let messages = MESSAGES.to_string();
    let checks = ["--locate", "--talk", &messages];
    open_connections(run, gateways, count, DeploymentSecurity::Open, &checks)
}

fn build_many_connection_entries(report: &BenchReport, expected: u64) -> [ReportEntry; 5] {
    let count_entry = |id: &str, description: &str, path: &str, expected: f64| {
        count(id, description, report.number(path)).target(expected)
    };
    let connections = report.number("connections");
    let kernel_bytes = report.number("kernel_bytes_per_connection");
    let delivered = "messages delivered between random devices";
    let p99 = report.number("talked.p99_ms");
    [
        count_entry("C12.many", "simultaneous connections", "connections", expected as f64),
        count_entry("C12.found", "devices found by look-ups", "located", connections),
        cost("C12.kernel", "slab memory per connection, both ends", kernel_bytes, "B"),
        count_entry("C12.talk", delivered, "talked.arrived", MESSAGES as f64),
        cost("C12.talk.p99", "latency of these messages, p99", p99, "ms"),
    ]
}

/// Runs `switchboard bench connections` on new gateways.
pub(super) fn open_connections(
    run: &BenchRun,
    gateways: u64,
    count: u64,
    security: DeploymentSecurity,
    arguments: &[&str],
) -> Result<BenchReport> {
    let deployment = FullDeployment::start(run, gateways as usize, security)?;
    let store = deployment.store_addresses();
    let gateways = deployment.gateway_addresses()?;
    let count = count.to_string();
    let pids = pid_list(&deployment.gateway_pids());
    let servers = ["--store", &store, "--gateway", &gateways, "--pid", &pids];
    // Warm-up: the first connections cause one-time allocations.
    let warm_up = ["connections", "--count", "200", "--prefix", "warm", "--hold", "1"];
    deployment.bench(&[&warm_up[..], &servers].concat())?;
    let load = ["connections", "--count", &count];
    deployment.bench(&[&load[..], &servers, arguments].concat())
}
