//! Stores, gateways with a chat each, and a back end.

use serde_json::{Value, json};
use switchboard_harness::{
    Operator, TIMEOUT, TestProcess, parse_json, store_addresses, wait_until,
};
use tempfile::TempDir;

use super::frame_device::FrameDevice;
use crate::dev::request_api;
use crate::support::{binary, start_cluster_with_settings, start_gateway, start_server};

/// The configuration files, in TOML.
#[derive(Clone, Copy, Default)]
pub(super) struct SystemSettings<'a> {
    pub(super) store: &'a str,
    pub(super) gateway: &'a str,
    pub(super) chat: &'a str,
}

pub(super) struct TestSystem {
    /// Devices log in at the last one.
    pub(super) gateways: Vec<TestProcess>,
    pub(super) stores: Vec<TestProcess>,
    key: String,
    dir: TempDir,
}

impl TestSystem {
    pub(super) fn start(settings: SystemSettings<'_>) -> Self {
        Self::start_with_shards(1, settings)
    }

    pub(super) fn start_with_shards(shards: u32, settings: SystemSettings<'_>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("store.toml");
        let data = dir.path().join("data");
        let single =
            format!("single = true\nshards = {shards}\ndata = {data:?}\nsegment_bytes = 4194304");
        std::fs::write(&config, format!("{single}\n{}", settings.store)).unwrap();
        let mut store =
            start_server("store", &["--config", config.to_str().unwrap()], &["--listen", "--http"]);
        store.wait_ready().unwrap();
        Self::with_stores(vec![store], dir, settings)
    }

    /// The cluster has one shard.
    pub(super) fn start_three_nodes(settings: SystemSettings<'_>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self::with_stores(start_cluster_with_settings(settings.store, dir.path(), 1), dir, settings)
    }

    fn with_stores(stores: Vec<TestProcess>, dir: TempDir, settings: SystemSettings<'_>) -> Self {
        std::fs::write(dir.path().join("gateway.toml"), settings.gateway).unwrap();
        std::fs::write(dir.path().join("chat.toml"), settings.chat).unwrap();
        let mut system = Self { gateways: Vec::new(), stores, key: String::new(), dir };
        system.add_gateway();
        system.key = system.operate("key create test")["secret"].as_str().unwrap().to_owned();
        wait_until("the key works", || system.request("GET /v1/reports", "").0 == 200);
        system
    }

    pub(super) fn add_gateway(&mut self) {
        let path = |name| self.dir.path().join(name).display().to_string();
        let own = ["--config", &path("gateway.toml")];
        let chat = ["--with-chat", "--chat-port", "0", "--chat-config", &path("chat.toml")];
        let mut gateway =
            start_gateway(&store_addresses(&self.stores), &[&own[..], &chat].concat());
        gateway.wait_ready().unwrap();
        self.gateways.push(gateway);
    }

    pub(super) fn gateway_address(&self) -> String {
        self.gateways.last().unwrap().arg("--listen-tcp")
    }

    pub(super) fn log_in(&self, user: &str) -> FrameDevice {
        self.log_in_device(user, 1)
    }

    pub(super) fn log_in_device(&self, user: &str, number: u32) -> FrameDevice {
        FrameDevice::log_in(&self.gateway_address(), user, number)
    }

    /// Runs an operator's command, and returns its JSON.
    pub(super) fn operate(&self, command: &str) -> Value {
        Operator::new(binary(), store_addresses(&self.stores)).json(command)
    }

    /// Calls the HTTP API of the first store, again after a 503. Returns the status and the body.
    pub(super) fn request(&self, request_line: &str, body: &str) -> (u16, Value) {
        let mut answer = (0, Value::Null);
        wait_until(request_line, || {
            let response =
                request_api(&self.stores[0].arg("--http"), &self.key, request_line, body);
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            answer = (head.split(' ').nth(1).unwrap().parse().unwrap(), parse_json(body));
            answer.0 != 503
        });
        answer
    }

    #[track_caller]
    pub(super) fn call(&self, request_line: &str, body: &str) -> Value {
        let (status, answer) = self.request(request_line, body);
        assert_eq!(status, 200, "{request_line}: {answer}");
        answer
    }

    pub(super) fn change_pair(&self, user: &str, action: &str, other: &str) {
        let body = json!({ "pairs": [{ "user": user, "action": action, "other": other }] });
        assert_eq!(self.call("POST /v1/access", &body.to_string())["failed"], 0);
    }

    pub(super) fn count_waiting(&self, user: &str) -> u64 {
        self.call(&format!("GET /v1/users/{user}"), "")["messages"].as_u64().unwrap()
    }

    /// Gateways charge in the background.
    pub(super) fn wait_until_charged(&self, user: &str, budget: &str, percent: u64) {
        wait_until(&format!("{user} has used {percent} % of {budget}"), || {
            let access = self.call(&format!("GET /v1/users/{user}/access"), "");
            access["budgets_used_percent"][budget].as_u64().unwrap() >= percent
        });
    }

    /// Restarts all stores from a checkpoint that has everything up to now. Needs one shard, and
    /// [`FREQUENT_CHECKPOINTS`].
    pub(super) fn restart_from_checkpoint(&mut self) {
        let read_shards = || {
            let nodes = self.with_client(async |client| client.list_nodes().await.unwrap());
            nodes
                .into_iter()
                .map(|node| node.status.and_then(|mut it| it.shards.pop()).unwrap_or_default())
        };
        let applied = read_shards().map(|shard| shard.applied_index).max().unwrap();
        let filler = json!({ "to": "filler", "text": "x".repeat(60_000), "ttl_ms": 1 }).to_string();
        wait_until("every node has a checkpoint", || {
            (0..4).for_each(|_| drop(self.call("POST /v1/messages", &filler)));
            read_shards().all(|shard| shard.checkpoint_index >= applied)
        });
        self.stores.iter_mut().for_each(|store| store.kill().unwrap());
        // A node is ready only once a majority runs.
        std::thread::scope(|scope| {
            for store in &mut self.stores {
                scope.spawn(|| store.restart().unwrap());
            }
        });
        self.gateways.clear();
        self.add_gateway();
    }

    pub(super) fn with_client<T>(&self, call: impl AsyncFnOnce(switchboard_sdk::Client) -> T) -> T {
        let stores: Vec<_> = self.stores.iter().map(|store| store.arg("--listen")).collect();
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = switchboard_sdk::Client::connect(&stores, <_>::default()).unwrap();
            client.ready(TIMEOUT).await.unwrap();
            call(client).await
        })
    }
}

pub(super) const FREQUENT_CHECKPOINTS: SystemSettings<'_> =
    SystemSettings { store: "checkpoint_bytes = 1048576", gateway: "", chat: "" };
