//! C13: logins with a durable claim of the session, and the simultaneous reconnection of many
//! devices.
//!
//! 15,000 devices of `switchboard bench connections` log in to one gateway, without and with TLS.
//! The peers are mosquitto and ejabberd, which write nothing durable. To measure the overhead of
//! security, each device logs in with its own signed token, which the gateway verifies, and all
//! processes use certificates. Devices do not use TLS in this measurement. Then `switchboard bench
//! storm` kills six gateways with 100,000 devices at once. The devices reconnect to six others with
//! the backoff of the device library, while other clients look up users and send messages.

use anyhow::Result;

use super::connections::open_connections;
use super::security::{SecurityComparison, WITHOUT_SECURITY};
use crate::deployment::{BenchReport, DeploymentSecurity, FullDeployment};
use crate::entry::{ReportEntry, cost, rate};
use crate::peers::messenger_clients::measure_idle;
use crate::peers::mqtt::Mosquitto;
use crate::peers::xmpp::Ejabberd;
use crate::run::BenchRun;

const LOGINS: u64 = 15_000;
/// Runs 512 logins concurrently. With only a few, the login rate would be limited by latency.
const LOGIN_ARGUMENTS: [&str; 4] = ["--hold", "0", "--opening", "512"];
/// With security, a login may cost 15 % more, so the rate may fall to 87 %.
const SECURED_RATE_MIN: f64 = 0.87;
const STORM_DEVICES: u64 = 100_000;
const STORM_GATEWAYS: &str = "6";
const STORM_CALM_SECONDS: &str = "8";
const MOSQUITTO: &str = "mosquitto, no claim";
/// ejabberd gets fewer logins than the other servers, because it handles them about ten times more
/// slowly.
const EJABBERD_LOGINS: u64 = 3_000;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let count = run.scaled(LOGINS);
    run.print_progress("C13: logins without TLS");
    let plain = open_connections(run, 1, count, DeploymentSecurity::Open, &LOGIN_ARGUMENTS)?;
    run.print_progress("C13: logins with TLS");
    let tls = open_connections(run, 1, count, DeploymentSecurity::DeviceTls, &LOGIN_ARGUMENTS)?;
    run.print_progress("C13: without and with security");
    let security = SecurityComparison::measure(run, |security| {
        let report = open_connections(run, 1, count, security, &LOGIN_ARGUMENTS)?;
        Ok(report.number("logins_per_second"))
    })?;
    run.print_progress("C13: mosquitto");
    let mosquitto = measure_idle::<Mosquitto>(run, count as usize)?;
    run.print_progress("C13: ejabberd");
    let ejabberd = measure_idle::<Ejabberd>(run, run.scaled(EJABBERD_LOGINS) as usize)?;
    let mut entries = vec![
        rate("C13.plain", "logins with a durable claim", plain.number("logins_per_second"))
            .peer(MOSQUITTO, mosquitto.map(|idle| idle.logins_per_second))
            .target_times_peer(1.0),
        rate("C13.plain.xmpp", "the same rate", plain.number("logins_per_second"))
            .peer("ejabberd", ejabberd.map(|idle| idle.logins_per_second)),
        rate("C13.secured", "the same with signed tokens and certificates", security.secured)
            .peer(WITHOUT_SECURITY, Some(security.open))
            .target_times_peer(SECURED_RATE_MIN),
        rate("C13.tls", "the same with TLS", tls.number("logins_per_second")).target(3_000.0),
    ];
    entries.extend(build_storm_entries(&run_storm(run)?));
    Ok(entries)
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
        seconds("C13.storm", all, "back_ms.max").target(12.0),
        seconds("C13.storm50", "time until half of them have reconnected", "back_ms.p50"),
        ratio("C13.lookups", lookups, "lookups.p99_ratio").target(2.0),
        ratio("C13.messages", messages, "messages.p99_ratio"),
        expect_zero("C13.missing", "devices that did not reconnect", "missing"),
        expect_zero("C13.ghosts", "stale sessions on killed gateways", "ghosts"),
        expect_zero("C13.lost", "durable messages lost", "lost"),
    ]
}
