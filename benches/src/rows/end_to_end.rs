//! C11: messages from device to device, each durable before it is delivered.
//!
//! 2,000 devices of one client send messages of 256 bytes to each other, and acknowledge what they
//! receive, including delivery receipts. There are four loads: two fixed rates, and two numbers of
//! messages in flight per device. Switchboard runs in four layouts. The peer is mosquitto with
//! QoS 1, which sends no receipts. The highest load also runs on ejabberd, whose devices send
//! receipts. Neither peer can make a message durable.
//!
//! Each run starts new servers. The systems run in turns, and the report shows medians. Growth is
//! measured with 0.25 and 4 times as many devices, and the same total number of messages in flight.
//! The price of security is measured with `switchboard bench message`, which can sign tokens.

mod figures;

use std::time::Duration;

use anyhow::Result;

use self::figures::{IN_FLIGHT_MAX, LOADS, Layout, LoadRuns, RowLoad};
use crate::chat_client::{DeviceProtocol, ExchangeFigures, MessageLoad, MessagePlan};
use crate::deployment::security::{SecurityComparison, WITHOUT_SECURITY};
use crate::deployment::{DeploymentSecurity, DevDeployment, FullDeployment};
use crate::entry::{ReportEntry, cost};
use crate::measure::Throughput;
use crate::peers::server::PeerMessenger;
use crate::peers::{mqtt::Mosquitto, xmpp::Ejabberd};
use crate::run::BenchRun;

const WARM_UP_SECONDS: u64 = 2;
const SECONDS: u64 = 4;
pub(super) const ROUNDS: u64 = 3;
const DEVICES: u64 = 2_000;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = Vec::new();
    let mut refused = 0;
    for load in &LOADS {
        let runs = measure_in_turns(run, load)?;
        refused += runs.refused;
        if load.is_highest() {
            entries.push(measure_growth(run, runs.median(Layout::Separate))?);
        }
        entries.extend(runs.into_entries(load));
    }
    entries
        .push(cost("C11.refused", "messages refused in all runs", refused as f64, "").target(0.0));
    entries.push(measure_security(run)?);
    Ok(entries)
}

/// All loads but the lightest, each with the name that it has in ids.
pub(super) fn list_loads() -> impl Iterator<Item = (&'static str, MessageLoad)> {
    LOADS[1..].iter().map(|load| (load.ids[0], load.messages))
}

pub(super) fn create_plan(run: &BenchRun, load: MessageLoad) -> MessagePlan {
    MessagePlan {
        devices: run.scaled(DEVICES) as usize,
        load,
        warm_up: Duration::from_secs(run.scaled_seconds(WARM_UP_SECONDS)),
        measured: Duration::from_secs(run.scaled_seconds(SECONDS)),
    }
}

/// Runs each system once per round, so that drift in the machine's speed affects all of them.
fn measure_in_turns(run: &BenchRun, load: &RowLoad) -> Result<LoadRuns> {
    let plan = create_plan(run, load.messages);
    let mut runs = LoadRuns::new();
    for _ in 0..run.scaled(ROUNDS).max(1) {
        for (layout, _) in load.layouts {
            let figures = measure_layout(run, *layout, plan)?;
            print_run(run, plan, layout.name(), figures.throughput);
            runs.switchboard.push((*layout, figures.throughput));
            runs.refused += figures.refused;
        }
        runs.mosquitto = add_peer_run::<Mosquitto>(run, plan, runs.mosquitto);
        if load.is_highest() {
            runs.ejabberd = add_peer_run::<Ejabberd>(run, plan, runs.ejabberd);
        }
    }
    Ok(runs)
}

fn measure_layout(run: &BenchRun, layout: Layout, plan: MessagePlan) -> Result<ExchangeFigures> {
    let deployment = match layout {
        Layout::Dev => {
            let deployment = DevDeployment::start(run)?;
            return deployment.chat_servers()?.measure_messages::<DeviceProtocol>(plan);
        }
        Layout::Separate => FullDeployment::start(run, 1, DeploymentSecurity::Open)?,
        Layout::FourGateways => FullDeployment::start(run, 4, DeploymentSecurity::Open)?,
        Layout::GatewayWithChat => FullDeployment::start_gateway_with_chat(run)?,
    };
    deployment.chat_servers()?.measure_messages::<DeviceProtocol>(plan)
}

/// Runs a peer once more, unless an earlier run failed.
fn add_peer_run<P: PeerMessenger>(
    run: &BenchRun,
    plan: MessagePlan,
    runs: Result<Vec<Throughput>>,
) -> Result<Vec<Throughput>> {
    let mut runs = runs?;
    let figures = P::with_servers(run, |servers| servers.measure_messages::<P>(plan))?;
    print_run(run, plan, P::NAME, figures.throughput);
    runs.push(figures.throughput);
    Ok(runs)
}

fn print_run(run: &BenchRun, plan: MessagePlan, system: &str, figures: Throughput) {
    run.print_progress(format_args!("C11: {}, {system}: {figures}", plan.load));
}

fn measure_growth(run: &BenchRun, usual: Throughput) -> Result<ReportEntry> {
    run.print_progress("C11: growth");
    let cpu_us = |devices, in_flight| {
        let usual = create_plan(run, MessageLoad::InFlight(in_flight));
        let plan = MessagePlan { devices: run.scaled(devices) as usize, ..usual };
        measure_layout(run, Layout::Separate, plan).map(|figures| figures.throughput.cpu_us)
    };
    let few = cpu_us(DEVICES / 4, IN_FLIGHT_MAX * 4)?;
    let many = cpu_us(DEVICES * 4, IN_FLIGHT_MAX / 4)?;
    let description = "CPU with 1/4 and 4 x the devices";
    Ok(ReportEntry::growth("C11.growth", description, [few, usual.cpu_us, many]))
}

fn measure_security(run: &BenchRun) -> Result<ReportEntry> {
    run.print_progress("C11: without and with security");
    let load = [
        ("--devices", run.scaled(DEVICES)),
        ("--in-flight", IN_FLIGHT_MAX as u64),
        ("--warmup", run.scaled_seconds(WARM_UP_SECONDS)),
        ("--seconds", run.scaled_seconds(SECONDS)),
    ];
    let load = load.map(|(flag, value)| format!("{flag}={value}"));
    let security = SecurityComparison::measure(run, |security| {
        let deployment = FullDeployment::start(run, 1, security)?;
        Ok(deployment.bench_messages(&load.each_ref().map(String::as_str))?.throughput().cpu_us)
    })?;
    let description = "CPU per message with signed tokens and certificates";
    Ok(cost("C11.secured", description, security.secured, "us")
        .baseline(WITHOUT_SECURITY, security.open))
}
