//! One round of a test: clients run concurrently with faults, then every user is read once more.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use switchboard_harness::{TIMEOUT, TestProcess};
use switchboard_histories::History;
use switchboard_histories::grpc_client::{HistoryClient, HistoryRound};

use super::faults::FaultInjector;

pub(crate) struct TestRound {
    pub(crate) round: HistoryRound,
    pub(crate) clients: u64,
    pub(crate) length: Duration,
}

impl TestRound {
    pub(crate) async fn run(
        self,
        stores: &mut Vec<TestProcess>,
        faults: Option<FaultInjector>,
    ) -> History {
        let history = Arc::new(Mutex::new(History::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let clients: Vec<_> = (1..=self.clients)
            .map(|id| {
                let client = HistoryClient::new(&self.round, id, history.clone());
                tokio::spawn(client.run(stop.clone()))
            })
            .collect();
        match faults {
            None => tokio::time::sleep(self.length).await,
            Some(faults) => {
                let mut taken = std::mem::take(stores);
                let end = Instant::now() + self.length;
                let injecting = tokio::task::spawn_blocking(move || {
                    faults.run(&mut taken, end);
                    taken
                });
                *stores = injecting.await.expect("all faults are repaired");
            }
        }
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.expect("a client does not panic");
        }
        let reader = HistoryClient::new(&self.round, self.clients + 1, history.clone());
        let deadline = Instant::now() + TIMEOUT;
        assert!(reader.read_all_users(deadline).await, "a user cannot be read");
        Arc::into_inner(history).expect("all clients have stopped").into_inner()
    }
}

/// Saves a history that is not linearizable, if `SWITCHBOARD_TEST_LOGS` names a directory. Returns
/// a text with its path for the panic message.
pub(crate) fn save_history(history: &History, round: u64) -> String {
    let Some(dir) = std::env::var_os("SWITCHBOARD_TEST_LOGS") else { return String::new() };
    let path = Path::new(&dir).join(format!("history-{round}.txt"));
    let lines = history.operations.iter().map(|operation| format!("{operation:?}\n"));
    match std::fs::write(&path, lines.collect::<String>()) {
        Ok(()) => format!("\nthe history is in {}", path.display()),
        Err(error) => format!("\nthe history could not be saved: {error}"),
    }
}
