//! Injects faults into store nodes during a round. Each fault is repaired before the next begins.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_harness::{Signal, TestProcess};

use super::network::{Isolation, Namespace};

/// Time between two faults.
const PAUSE_MS: std::ops::Range<u64> = 100..700;
/// How long a node is paused or isolated: from less than an election timeout to much more.
const OUTAGE_MS: std::ops::Range<u64> = 200..1_800;

pub(crate) struct FaultInjector {
    random: StdRng,
    /// The namespace of each store. Empty if the stores run on loopback.
    namespaces: Vec<Namespace>,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, namespaces: Vec<Namespace>) -> Self {
        Self { random: StdRng::seed_from_u64(seed), namespaces }
    }

    /// Injects faults until `end`. Afterwards all nodes are running and connected.
    pub(crate) fn run(mut self, stores: &mut [TestProcess], end: Instant) {
        let started = Instant::now();
        while Instant::now() < end {
            self.sleep(PAUSE_MS);
            let node = self.random.random_range(0..stores.len());
            let store = &mut stores[node];
            let namespace = self.namespaces.get(node).cloned();
            let fault_kinds = if namespace.is_some() { 8 } else { 4 };
            let fault = match (self.random.random_range(0..fault_kinds), namespace) {
                (4.., Some(namespace)) => {
                    let is_complete = self.random.random_bool(0.5);
                    let isolation =
                        if is_complete { Isolation::Complete } else { Isolation::Outgoing };
                    namespace.isolate(isolation);
                    self.sleep(OUTAGE_MS);
                    namespace.reconnect(isolation);
                    match isolation {
                        Isolation::Complete => "was isolated",
                        Isolation::Outgoing => "could not send",
                    }
                }
                (0, _) => {
                    store.kill_and_restart(&mut self.random).unwrap();
                    "was killed"
                }
                (1, _) => {
                    assert!(store.terminate().unwrap().success(), "it stops cleanly");
                    store.restart().unwrap();
                    "was restarted"
                }
                _ => {
                    store.pause().unwrap();
                    self.sleep(OUTAGE_MS);
                    store.signal(Signal::CONT).unwrap();
                    "was paused"
                }
            };
            eprintln!("{:6.1} s: node {} {fault}", started.elapsed().as_secs_f64(), node + 1);
        }
    }

    fn sleep(&mut self, range_ms: std::ops::Range<u64>) {
        std::thread::sleep(Duration::from_millis(self.random.random_range(range_ms)));
    }
}
