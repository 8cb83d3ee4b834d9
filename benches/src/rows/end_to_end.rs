//! C11: messages from device to device, each durable before the sender receives its receipt.
//!
//! A store node, a chat, a gateway and `switchboard bench message` are processes on this machine.
//! 2,000 devices are online and acknowledge what they receive, including delivery receipts. They
//! first send in a closed loop with 16 messages in flight per device, then in an open loop with
//! 2,000 messages per second. Growth is measured with 0.25 and 4 times as many devices, and the
//! same total number of messages in flight. To measure the overhead of security, the closed loop
//! runs again while devices log in with signed tokens and all processes use certificates. The peers
//! are mosquitto with QoS 1, which sends no receipts, and ejabberd, whose clients send receipts.
//! Neither makes messages durable. The closed loop runs five times in turns with the peers and with
//! a gateway that has its own chat; the report shows the medians.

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

const SECONDS: u64 = 6;
/// Runs of each system in the closed loop.
const ROUNDS: usize = 5;
const DEVICES: u64 = 2_000;
/// Messages in flight over all devices.
const IN_FLIGHT: u64 = 32_000;
/// Duration in seconds of each run that measures the overhead of security.
const SECURITY_SECONDS: u64 = 4;
/// Target: security adds at most 5 % to the CPU time per message.
const SECURED_CPU_MAX: f64 = 1.05;
const OPEN_LOOP_RATE: &str = "2000";
const MOSQUITTO: &str = "mosquitto QoS 1, not durable";
const EJABBERD: &str = "ejabberd with receipts, not durable";

/// The medians of the closed loops. A peer is `None` if it is not installed.
struct ClosedLoops {
    separate: Throughput,
    with_chat: Throughput,
    mosquitto: Option<Throughput>,
    ejabberd: Option<Throughput>,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    let open = || FullDeployment::start(run, 1, DeploymentSecurity::Open);
    let closed_loops = measure_in_turns(run, seconds)?;
    run.print_progress("C11: growth");
    let costs = [
        run_closed_loop(&open()?, DEVICES / 4, seconds)?.cpu_us,
        closed_loops.separate.cpu_us,
        run_closed_loop(&open()?, DEVICES * 4, seconds)?.cpu_us,
    ];
    run.print_progress("C11: open loop");
    let open_loop = ["--in-flight", "4", "--rate", OPEN_LOOP_RATE];
    let open_loop = bench_messages(&open()?, DEVICES, seconds, &open_loop)?;
    run.print_progress("C11: without and with security");
    let security = SecurityComparison::measure(run, |security| {
        let deployment = FullDeployment::start(run, 1, security)?;
        Ok(run_closed_loop(&deployment, DEVICES, run.scaled_seconds(SECURITY_SECONDS))?.cpu_us)
    })?;
    let mut entries = build_report_entries(&closed_loops, &open_loop, &security);
    entries.push(ReportEntry::growth("C11.growth", "CPU with 1/4 and 4 x the devices", costs));
    run.print_progress("C11: misbehaving clients");
    entries.extend(misbehaving_clients::measure(run)?);
    Ok(entries)
}

/// Runs the closed loop of each system once per round, so that drift in the machine's speed affects
/// all of them.
fn measure_in_turns(run: &BenchRun, seconds: u64) -> Result<ClosedLoops> {
    let (clients, in_flight) = (DEVICES as usize, (IN_FLIGHT / DEVICES) as usize);
    let duration = Duration::from_secs(seconds);
    let [mut separate, mut with_chat, mut mosquitto, mut ejabberd] = [const { Vec::new() }; 4];
    for round in 1..=if run.is_quick() { 1 } else { ROUNDS } {
        run.print_progress(format_args!("C11: round {round}"));
        let deployment = FullDeployment::start(run, 1, DeploymentSecurity::Open)?;
        separate.push(run_closed_loop(&deployment, DEVICES, seconds)?);
        drop(deployment);
        let deployment = FullDeployment::start_gateway_with_chat(run)?;
        with_chat.push(run_closed_loop(&deployment, DEVICES, seconds)?);
        drop(deployment);
        mosquitto.extend(measure_messages::<Mosquitto>(run, clients, in_flight, duration)?);
        ejabberd.extend(measure_messages::<Ejabberd>(run, clients, in_flight, duration)?);
    }
    let peer = |runs: &[Throughput]| (!runs.is_empty()).then(|| Throughput::median_of(runs));
    Ok(ClosedLoops {
        separate: Throughput::median_of(&separate),
        with_chat: Throughput::median_of(&with_chat),
        mosquitto: peer(&mosquitto),
        ejabberd: peer(&ejabberd),
    })
}

/// Runs a closed loop. The number of messages in flight does not depend on the number of devices.
fn run_closed_loop(deployment: &FullDeployment, devices: u64, seconds: u64) -> Result<Throughput> {
    let in_flight = (IN_FLIGHT / devices).to_string();
    let report = bench_messages(deployment, devices, seconds, &["--in-flight", &in_flight])?;
    let cpu_us = report.number("server_cpu_us_per_item");
    Ok(Throughput { per_second: report.number("items_per_s"), cpu_us })
}

fn bench_messages(
    deployment: &FullDeployment,
    devices: u64,
    seconds: u64,
    arguments: &[&str],
) -> Result<BenchReport> {
    let (devices, seconds) = (devices.to_string(), seconds.to_string());
    let load = ["--warmup", "3", "--devices", &devices, "--seconds", &seconds];
    deployment.bench_messages(&[&load[..], arguments].concat())
}

fn build_report_entries(
    closed_loops: &ClosedLoops,
    open_loop: &BenchReport,
    security: &SecurityComparison,
) -> Vec<ReportEntry> {
    let ClosedLoops { separate, with_chat, mosquitto, ejabberd } = *closed_loops;
    let rate_entry = |id: &str, description: &str, ours: Throughput| {
        let entry = rate(id, description, ours.per_second);
        entry.peer_throughput(MOSQUITTO, mosquitto).target_times_peer(1.5)
    };
    let cpu_entry = |id: &str, description: &str, ours: Throughput| {
        cost(id, description, ours.cpu_us, "us").target(30.0).peer_throughput(MOSQUITTO, mosquitto)
    };
    let open_loop_ms = |id: &str, quantile: &str| {
        let description = format!("latency at 2,000 messages per second, {quantile}");
        cost(id, description, open_loop.number(&format!("latency_ms.{quantile}")), "ms")
    };
    let messages = "messages of 256 B from device to device, durable, with receipts";
    vec![
        rate_entry("C11.rate", messages, separate),
        cpu_entry("C11.cpu", "CPU of gateway, chat and store per message", separate),
        rate("C11.rate.xmpp", "the same rate", separate.per_second)
            .peer_throughput(EJABBERD, ejabberd)
            .target_times_peer(3.0),
        cost("C11.cpu.xmpp", "the same CPU", separate.cpu_us, "us")
            .peer_throughput(EJABBERD, ejabberd),
        cost("C11.secured", "the same with signed tokens and certificates", security.secured, "us")
            .peer(WITHOUT_SECURITY, Some(security.open))
            .target_times_peer(SECURED_CPU_MAX),
        rate_entry("C11.rate.with_chat", "the rate with `gateway --with-chat`", with_chat),
        cpu_entry("C11.cpu.with_chat", "the CPU with `gateway --with-chat`", with_chat),
        open_loop_ms("C11.open50", "p50").target(0.8),
        open_loop_ms("C11.open99", "p99").target(3.0),
    ]
}
