//! The rows of the report, one file each. Each file's module comment says what is measured, and how
//! peers are configured.

mod claim_three;
mod cluster_messages;
mod connections;
mod dead_gateway;
mod drain;
mod end_to_end;
mod enqueue_one;
mod enqueue_three;
mod expired_values;
mod failover;
mod locate;
mod logins;
mod mailbox_memory;
mod pipe;
mod rebalance;
mod revocations;
mod same_job;
mod session_map;
mod values_embedded;
mod values_redis;
mod values_size;
mod values_three;
mod web_traffic;
mod write_amplification;

use anyhow::{Context, Result, anyhow};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entry::ReportEntry;
use crate::peers::floor;
use crate::run::BenchRun;

/// A group of figures about one property.
#[derive(Clone, Copy, Debug)]
pub struct ReportRow {
    /// The id of the row, such as `C1`. The ids of its entries have this id as their prefix.
    pub id: &'static str,
    /// What the manual and `--only` call the row, such as `session-map`.
    pub name: &'static str,
    /// Returns the entries of the row.
    pub measure: fn(&BenchRun) -> Result<Vec<ReportEntry>>,
}

/// All rows, in the order of the report.
pub const ROWS: &[ReportRow] = &[
    ReportRow { id: "C1", name: "session-map", measure: session_map::measure },
    ReportRow { id: "C4", name: "mailbox-memory", measure: mailbox_memory::measure },
    ReportRow { id: "C5", name: "look-ups", measure: locate::measure },
    ReportRow { id: "C6", name: "enqueue-one-node", measure: enqueue_one::measure },
    ReportRow { id: "C7", name: "enqueue-three-nodes", measure: enqueue_three::measure },
    ReportRow { id: "C8", name: "claims", measure: claim_three::measure },
    ReportRow { id: "C9", name: "drain", measure: drain::measure },
    ReportRow { id: "C10", name: "written-bytes", measure: write_amplification::measure },
    ReportRow { id: "C11", name: "messages", measure: end_to_end::measure },
    ReportRow { id: "C11three", name: "messages-three-nodes", measure: cluster_messages::measure },
    ReportRow { id: "C11pipe", name: "pipe", measure: pipe::measure },
    ReportRow { id: "C12", name: "connections", measure: connections::measure },
    ReportRow { id: "C13", name: "logins", measure: logins::measure },
    ReportRow { id: "C14", name: "failover", measure: failover::measure },
    ReportRow { id: "C14revoked", name: "revocations", measure: revocations::measure },
    ReportRow { id: "C15", name: "dead-gateway", measure: dead_gateway::measure },
    ReportRow { id: "C16", name: "shard-move", measure: rebalance::measure },
    ReportRow { id: "C19", name: "embedded", measure: values_embedded::measure },
    ReportRow { id: "C20", name: "redis-benchmark", measure: values_redis::measure },
    ReportRow { id: "C21", name: "grpc-values", measure: values_three::measure },
    ReportRow { id: "C22", name: "embedded-size", measure: values_size::measure },
    ReportRow { id: "C23", name: "web-traffic", measure: web_traffic::measure },
    ReportRow { id: "C24", name: "same-job", measure: same_job::measure },
    ReportRow { id: "C26", name: "expired-values", measure: expired_values::measure },
];

/// Finds a row by its name or by its id.
pub fn find_row(name: &str) -> Result<&'static ReportRow> {
    let row = ROWS.iter().find(|row| row.name == name || row.id.eq_ignore_ascii_case(name));
    row.with_context(|| {
        let known: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        format!("unknown row `{name}`: must be one of {}", known.join(", "))
    })
}

/// Runs the probe with this name in this process and prints its figures. `arguments` are JSON.
pub fn run_probe(name: &str, arguments: &str) -> Result<()> {
    match name {
        "session-map" => print_figures(arguments, session_map::measure_map),
        "sessions-fill" => print_figures(arguments, values_size::fill),
        "sessions-open" => print_figures(arguments, values_size::open),
        "values-embedded" => print_figures(arguments, values_embedded::run_probe),
        "mailbox-memory" => print_figures(arguments, mailbox_memory::measure_shard),
        "mailbox-rounds" => print_figures(arguments, mailbox_memory::measure_rounds),
        "key-memory" => print_figures(arguments, mailbox_memory::measure_keys),
        floor::PROBE => print_figures(arguments, floor::serve),
        "drain" => print_figures(arguments, drain::drain_store),
        "write-amplification" => print_figures(arguments, write_amplification::measure_store),
        _ => Err(anyhow!("unknown probe `{name}`")),
    }
}

fn print_figures<A: DeserializeOwned, F: Serialize>(
    arguments: &str,
    measure: fn(&A) -> Result<F>,
) -> Result<()> {
    let figures = measure(&serde_json::from_str(arguments)?)?;
    println!("{}", serde_json::to_string(&figures)?);
    Ok(())
}

/// The number and size of the batches in flight in a row that calls the store. Peers get the same
/// number of items. More items raise the rate of some systems and lower that of others, so the rows
/// that write run at two depths.
#[derive(Clone, Copy)]
struct LoadDepth {
    batches: usize,
    batch_items: usize,
}

const DEEP: LoadDepth = LoadDepth { batches: 32, batch_items: 64 };
const SHALLOW: LoadDepth = LoadDepth { batches: 16, batch_items: 16 };

/// Connections of `switchboard bench` to each node.
const CONNECTIONS: usize = 2;

impl LoadDepth {
    const fn items(self) -> usize {
        self.batches * self.batch_items
    }

    /// The arguments of `switchboard bench` for a run at this depth.
    fn arguments(self, command: &str, warm_up: u64, seconds: u64) -> Vec<String> {
        let connections = CONNECTIONS.min(self.batches);
        vec![
            command.to_owned(),
            format!("--connections={connections}"),
            format!("--in-flight={}", self.batches / connections),
            format!("--batch={}", self.batch_items),
            format!("--warmup={warm_up}"),
            format!("--seconds={seconds}"),
        ]
    }

    /// The description of an entry that was measured at this depth.
    fn describe(self, work: &str) -> String {
        format!("{work}, {} in flight", self.items())
    }
}
