//! One round of a test: clients run concurrently with faults, then every user is read once more.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use switchboard_histories::{ClientAction, History};

use crate::clients::{ClaimingGateway, HistoryClient, ReadMode, USERS};
use crate::faults::FaultInjector;
use crate::support::{self, cluster::TestServer};

pub(crate) struct TestRound {
    pub(crate) number: u64,
    pub(crate) seed: u64,
    pub(crate) clients: u64,
    pub(crate) length: Duration,
    /// The addresses of the nodes.
    pub(crate) addresses: Vec<String>,
    pub(crate) gateway: ClaimingGateway,
    pub(crate) reads: ReadMode,
}

impl TestRound {
    pub(crate) async fn run(
        self,
        stores: &mut Vec<TestServer>,
        faults: Option<FaultInjector>,
    ) -> History {
        // All clients record under one lock, which puts the start and the end of operations in
        // order.
        let history = Arc::new(Mutex::new(History::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let clients: Vec<_> = (1..=self.clients)
            .map(|id| {
                let client = self.new_client(id, &history);
                tokio::spawn(client.run(stop.clone()))
            })
            .collect();
        match faults {
            None => tokio::time::sleep(self.length).await,
            Some(faults) => {
                let (mut taken, end) = (std::mem::take(stores), Instant::now() + self.length);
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
        self.read_all_users(&history).await;
        Arc::into_inner(history).expect("all clients have stopped").into_inner()
    }

    fn new_client(&self, id: u64, history: &Arc<Mutex<History>>) -> HistoryClient {
        let history = history.clone();
        HistoryClient::new(
            self.number,
            id,
            self.seed,
            &self.addresses,
            self.gateway,
            self.reads,
            history,
        )
    }

    /// Reads the final state of every user, which shows whether writes with an unknown outcome took
    /// effect.
    async fn read_all_users(&self, history: &Arc<Mutex<History>>) {
        let mut client = self.new_client(self.clients + 1, history);
        let deadline = Instant::now() + support::TIMEOUT;
        for user in 0..USERS {
            for action in [ClientAction::Fetch, ClientAction::Locate] {
                while !client.perform(user, action.clone()).await {
                    assert!(Instant::now() < deadline, "user {user} cannot be read");
                }
            }
        }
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
