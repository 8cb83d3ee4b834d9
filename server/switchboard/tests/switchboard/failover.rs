//! Sends SIGKILL to the node that leads the most shards, and measures the time until every shard
//! accepts writes again. No acknowledged message may be lost.
//!
//! Set these variables for a measurement:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_KILLS` | 1 | number of kills |
//! | `SWITCHBOARD_TEST_SHARDS` | 4 | number of shards |
//! | `SWITCHBOARD_TEST_JSON` | none | file for the times |

use switchboard_harness::{Failover, measure_failovers};

use crate::support::{env_or, start_cluster};

/// Prints the times of all failovers, in seconds.
fn print_failover_times(failover_seconds: &[f64]) {
    let mut sorted = failover_seconds.to_vec();
    sorted.sort_by(f64::total_cmp);
    let median = sorted[sorted.len() / 2];
    let worst = sorted[sorted.len() - 1];
    eprintln!("{} kills: median {median:.3} s, worst {worst:.3} s", failover_seconds.len());
    if let Some(path) = std::env::var_os("SWITCHBOARD_TEST_JSON") {
        let ms = |seconds: &f64| (seconds * 1e6).round() / 1e3;
        let report = serde_json::json!({
            "kills": failover_seconds.len(), "median_ms": ms(&median), "worst_ms": ms(&worst),
            "each_ms": failover_seconds.iter().map(ms).collect::<Vec<_>>(),
        });
        std::fs::write(path, format!("{report}\n")).expect("the report can be written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_shard_accepts_writes_again_after_its_leader_was_killed() {
    let kills: u64 = env_or("SWITCHBOARD_TEST_KILLS", 1);
    let shards: u32 = env_or("SWITCHBOARD_TEST_SHARDS", 4);
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), shards);
    let failovers = measure_failovers(&mut stores, shards, kills).await.unwrap();
    for Failover { node_id, outage } in &failovers {
        eprintln!("node {node_id} was killed: all shards accept writes after {outage:.3?}");
    }
    print_failover_times(&failovers.iter().map(|it| it.outage.as_secs_f64()).collect::<Vec<_>>());
}
