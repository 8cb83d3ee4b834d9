//! C11: messages from device to device, each durable before the sender receives its receipt.
//!
//! A store node, a chat, a gateway and `switchboard bench message` are processes on this machine.
//! 2,000 devices are online and acknowledge what they receive, including delivery receipts. They
//! first send in a closed loop with 16 messages in flight per device, then in an open loop with
//! 2,000 messages per second. Growth is measured with 0.25 and 4 times as many devices, and the
//! same total number of messages in flight. To measure the overhead of security, the closed loop
//! runs again while devices log in with signed tokens and all processes use certificates. The peers
//! are mosquitto with QoS 1, which sends no receipts, and ejabberd, whose clients send receipts.
//! Neither makes messages durable.

use std::time::Duration;

use anyhow::Result;

use super::misbehaving_clients;
use super::security::{SecurityComparison, WITHOUT_SECURITY};
use crate::deployment::{BenchReport, DeploymentSecurity, FullDeployment};
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::Throughput;
use crate::peers::messenger_clients::measure_messages;
use crate::peers::mqtt::Mosquitto;
use crate::peers::xmpp::Ejabberd;
use crate::run::BenchRun;

const SECONDS: u64 = 8;
const DEVICES: u64 = 2_000;
/// Messages in flight over all devices.
const IN_FLIGHT: u64 = 32_000;
/// Duration in seconds of each run that measures the overhead of security.
const SECURITY_SECONDS: u64 = 4;
/// Target: security adds at most 5 % to the CPU time per message.
const SECURED_CPU_MAX: f64 = 1.05;
const OPEN_LOOP_RATE: &str = "2000";
/// The JSON field in which `switchboard bench` reports the CPU time per message.
const CPU_PER_MESSAGE: &str = "server_cpu_us_per_item";
const MOSQUITTO: &str = "mosquitto QoS 1, not durable";
const EJABBERD: &str = "ejabberd with receipts, not durable";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    let closed_loops = [
        run_closed_loop(run, DEVICES / 4, seconds, DeploymentSecurity::Open)?,
        run_closed_loop(run, DEVICES, seconds, DeploymentSecurity::Open)?,
        run_closed_loop(run, DEVICES * 4, seconds, DeploymentSecurity::Open)?,
    ];
    run.print_progress("C11: open loop");
    let open_loop = ["--in-flight", "4", "--rate", OPEN_LOOP_RATE];
    let open_loop = bench_messages(run, DEVICES, seconds, DeploymentSecurity::Open, &open_loop)?;
    run.print_progress("C11: without and with security");
    let security = SecurityComparison::measure(run, |security| {
        let seconds = run.scaled_seconds(SECURITY_SECONDS);
        Ok(run_closed_loop(run, DEVICES, seconds, security)?.number(CPU_PER_MESSAGE))
    })?;
    let (clients, in_flight) = (DEVICES as usize, (IN_FLIGHT / DEVICES) as usize);
    let duration = Duration::from_secs(seconds);
    run.print_progress("C11: mosquitto");
    let mosquitto = measure_messages::<Mosquitto>(run, clients, in_flight, duration)?;
    run.print_progress("C11: ejabberd");
    let ejabberd = measure_messages::<Ejabberd>(run, clients, in_flight, duration)?;
    let mut entries =
        build_report_entries(&closed_loops, &open_loop, &security, mosquitto, ejabberd);
    run.print_progress("C11: misbehaving clients");
    entries.extend(misbehaving_clients::measure(run)?);
    Ok(entries)
}

/// Runs a closed loop. The number of messages in flight does not depend on the number of devices.
fn run_closed_loop(
    run: &BenchRun,
    devices: u64,
    seconds: u64,
    security: DeploymentSecurity,
) -> Result<BenchReport> {
    run.print_progress(format_args!("C11: {devices} devices"));
    let in_flight = (IN_FLIGHT / devices).to_string();
    bench_messages(run, devices, seconds, security, &["--in-flight", &in_flight])
}

fn bench_messages(
    run: &BenchRun,
    devices: u64,
    seconds: u64,
    security: DeploymentSecurity,
    arguments: &[&str],
) -> Result<BenchReport> {
    let deployment = FullDeployment::start(run, 1, security)?;
    let (devices, seconds) = (devices.to_string(), seconds.to_string());
    let load = ["--warmup", "3", "--devices", &devices, "--seconds", &seconds];
    deployment.bench_messages(&[&load[..], arguments].concat())
}

fn build_report_entries(
    closed_loops: &[BenchReport; 3],
    open_loop: &BenchReport,
    security: &SecurityComparison,
    mosquitto: Option<Throughput>,
    ejabberd: Option<Throughput>,
) -> Vec<ReportEntry> {
    let costs = closed_loops.each_ref().map(|report| report.number(CPU_PER_MESSAGE));
    let per_second = closed_loops[1].number("items_per_s");
    let open_loop_ms = |id: &str, quantile: &str| {
        let description = format!("latency at 2,000 messages per second, {quantile}");
        cost(id, description, open_loop.number(&format!("latency_ms.{quantile}")), "ms")
    };
    let messages = "messages of 256 B from device to device, durable, with receipts";
    let cpu = "CPU of gateway, chat and store per message";
    vec![
        rate("C11.rate", messages, per_second)
            .target(60_000.0)
            .peer_throughput(MOSQUITTO, mosquitto),
        cost("C11.cpu", cpu, costs[1], "us").target(25.0).peer_throughput(MOSQUITTO, mosquitto),
        rate("C11.rate.xmpp", "the same rate", per_second).peer_throughput(EJABBERD, ejabberd),
        cost("C11.cpu.xmpp", "the same CPU", costs[1], "us").peer_throughput(EJABBERD, ejabberd),
        cost("C11.secured", "the same with signed tokens and certificates", security.secured, "us")
            .peer(WITHOUT_SECURITY, Some(security.open))
            .target_times_peer(SECURED_CPU_MAX),
        open_loop_ms("C11.open50", "p50").target(1.0),
        open_loop_ms("C11.open99", "p99").target(4.0),
        ReportEntry::growth("C11.growth", "CPU with 1/4 and 4 x the devices", costs),
    ]
}
