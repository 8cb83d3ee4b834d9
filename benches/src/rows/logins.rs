//! C13: logins with a durable claim of the session, and the simultaneous reconnection of many
//! devices.
//!
//! 15,000 devices of one client log in to a gateway, to mosquitto and to ejabberd, with the same
//! number of logins in flight. The peers write nothing durable. `switchboard bench connections`
//! measures logins with TLS, and the overhead of security: each device logs in with its own signed
//! token, and all processes use certificates, but devices do not use TLS. Then `switchboard bench
//! storm` kills six gateways with 100,000 devices at once. The devices reconnect to six others with
//! the backoff of the device library, while other clients look up users and send messages.

use anyhow::Result;

use super::connections::open_connections;
use crate::chat_client::{DeviceProtocol, FEW_LOGINS};
use crate::deployment::security::{SecurityComparison, WITHOUT_SECURITY};
use crate::deployment::{BenchReport, DeploymentSecurity, FullDeployment};
use crate::entry::{ReportEntry, cost, load, rate};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::mqtt::Mosquitto;
use crate::peers::server::PeerMessenger;
use crate::peers::xmpp::Ejabberd;
use crate::run::BenchRun;

const LOGINS: u64 = 15_000;
/// With only a few logins in flight, their rate is limited by the latency of the claim.
const MANY_LOGINS: usize = 512;
const STORM_DEVICES: u64 = 100_000;
const STORM_GATEWAYS: &str = "6";
const STORM_CALM_SECONDS: &str = "8";
/// ejabberd gets fewer logins than the other servers, because it handles them about ten times more
/// slowly.
const EJABBERD_LOGINS: u64 = 3_000;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = Vec::new();
    entries.extend(measure_beside_peers(run, "C13.plain", MANY_LOGINS)?);
    entries.extend(measure_beside_peers(run, "C13.few", FEW_LOGINS)?);
    entries.extend(measure_protected_logins(run)?);
    entries.extend(build_storm_entries(&run_storm(run)?));
    Ok(entries)
}

fn measure_beside_peers(run: &BenchRun, id: &str, in_flight: usize) -> Result<[ReportEntry; 2]> {
    let description = format!("logins, {in_flight} in flight");
    run.print_progress(format_args!("C13: {description}"));
    let count = run.scaled(LOGINS) as usize;
    let deployment = FullDeployment::start(run, 1, DeploymentSecurity::Open)?;
    let own = deployment.chat_servers()?.measure_logins::<DeviceProtocol>(count, in_flight)?;
    drop(deployment);
    let mosquitto = measure_peer::<Mosquitto>(run, count, in_flight);
    let ejabberd = measure_peer::<Ejabberd>(run, run.scaled(EJABBERD_LOGINS) as usize, in_flight);
    Ok([
        load(id, &description, own).peer_load(&mosquitto).target_times_peer(1.0),
        load(&format!("{id}.xmpp"), &description, own).peer_load(&ejabberd),
    ])
}

fn measure_peer<P: PeerMessenger>(
    run: &BenchRun,
    count: usize,
    in_flight: usize,
) -> PeerOutcome<Throughput> {
    let figures = P::with_servers(run, |servers| servers.measure_logins::<P>(count, in_flight));
    PeerOutcome::new(P::NAME, figures)
}

fn measure_protected_logins(run: &BenchRun) -> Result<[ReportEntry; 2]> {
    let arguments = ["--hold", "0", "--opening", &MANY_LOGINS.to_string()];
    let measure_rate = |security| {
        let report = open_connections(run, 1, run.scaled(LOGINS), security, &arguments)?;
        Ok(report.number("logins_per_second"))
    };
    run.print_progress("C13: without and with security");
    let SecurityComparison { open, secured } = SecurityComparison::measure(run, measure_rate)?;
    run.print_progress("C13: logins with TLS");
    let tls = measure_rate(DeploymentSecurity::DeviceTls)?;
    // The command reports no latency, but in a closed loop the mean follows from the rate.
    let mean_ms = |per_second: f64| MANY_LOGINS as f64 * 1e3 / per_second;
    let entry = |id: &str, protection: &str, per_second: f64| {
        let latency =
            format!("{MANY_LOGINS} in flight, mean latency {:.0} ms", mean_ms(per_second));
        rate(id, format!("logins with {protection}, {latency}"), per_second)
    };
    let without = format!("{WITHOUT_SECURITY}, {:.0} ms", mean_ms(open));
    Ok([
        entry("C13.secured", "signed tokens and certificates", secured).baseline(&without, open),
        entry("C13.tls", "TLS", tls),
    ])
}

fn run_storm(run: &BenchRun) -> Result<BenchReport> {
    let devices = run.scaled(STORM_DEVICES).to_string();
    run.print_progress(format_args!("C13: storm of {devices} devices"));
    // `bench storm` starts the gateways that it kills.
    let deployment = FullDeployment::start(run, 0, DeploymentSecurity::Open)?;
    let store = deployment.store_addresses();
    let storm = ["storm", "--quiet", "--devices", &devices, "--gateways", STORM_GATEWAYS];
    deployment.bench(&[&storm[..], &["--calm", STORM_CALM_SECONDS, "--store", &store]].concat())
}

fn build_storm_entries(storm: &BenchReport) -> [ReportEntry; 7] {
    let seconds = |id: &str, description: &str, path: &str| {
        cost(id, description, storm.number(path) / 1e3, "s")
    };
    let ratio =
        |id: &str, description: &str, path: &str| cost(id, description, storm.number(path), "x");
    let expect_zero = |id: &str, description: &str, path: &str| {
        cost(id, description, storm.number(path), "").target(0.0)
    };
    let all = "time until all devices of six killed gateways have reconnected";
    let lookups = "look-ups of other devices meanwhile, p99 relative to before the kill";
    let messages = "messages of other devices meanwhile, p99 relative to before the kill";
    [
        seconds("C13.storm", all, "back_ms.max").target(20.0),
        seconds("C13.storm50", "time until half of them have reconnected", "back_ms.p50"),
        ratio("C13.lookups", lookups, "lookups.p99_ratio").target(5.0),
        ratio("C13.messages", messages, "messages.p99_ratio").target(5.0),
        expect_zero("C13.missing", "devices that did not reconnect", "missing"),
        expect_zero("C13.ghosts", "stale sessions on killed gateways", "ghosts"),
        expect_zero("C13.lost", "durable messages lost", "lost"),
    ]
}
