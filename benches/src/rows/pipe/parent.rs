//! A gateway on `switchboard directory`. It parses every line, and writes once for each read.

use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Deserialize;
use serde_json::json;

use super::traffic::{BODY, GatewayStore, GatewayTraffic, MeasuredGateway};
use crate::chat_client::{MessagePlan, SETTLE_TIME, user_of};
use crate::deployment::binary;
use crate::measure::{Throughput, anonymous_bytes};

const BUFFER_BYTES: usize = 64 * 1024;
const LOGINS_IN_FLIGHT_MAX: usize = 512;

#[derive(Default, Deserialize)]
#[serde(default)]
struct ChildLine<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    connection: usize,
    seq: &'a str,
    id: &'a str,
}

pub(super) struct FastParent {
    child: Child,
    input: BufWriter<ChildStdin>,
    output: BufReader<ChildStdout>,
    line: String,
}

pub(super) fn measure(store: &GatewayStore, plan: MessagePlan, each: usize) -> Result<Throughput> {
    let mut parent = FastParent::start(store)?;
    parent.connect(plan.devices)?;
    let pids = parent.list_pids(store);
    GatewayTraffic::measure(parent, plan, each, &pids)
}

impl FastParent {
    pub(super) fn start(store: &GatewayStore) -> Result<Self> {
        let mut command = Command::new(binary()?);
        command.args(["directory", "--name", "pipe"]);
        command.env_clear().env("SWITCHBOARD_LOG__FILTER", "error");
        match store {
            GatewayStore::Embedded(dir) => command.arg("--data").arg(dir.path()),
            GatewayStore::Cluster(cluster) => command.arg("--store").arg(cluster.addresses()),
        };
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = BufWriter::with_capacity(BUFFER_BYTES, child.stdin.take().context("no input")?);
        let output =
            BufReader::with_capacity(BUFFER_BYTES, child.stdout.take().context("no output")?);
        let mut parent = Self { child, input, output, line: String::new() };
        parent.expect("ready")?;
        Ok(parent)
    }

    pub(super) fn measure_idle_bytes(mut self, connections: usize) -> Result<f64> {
        let before = anonymous_bytes(self.child.id())?;
        self.connect(connections)?;
        std::thread::sleep(SETTLE_TIME);
        Ok(anonymous_bytes(self.child.id())?.saturating_sub(before) as f64 / connections as f64)
    }

    /// The processes whose CPU time counts.
    pub(super) fn list_pids(&self, store: &GatewayStore) -> Vec<u32> {
        let mut pids = store.pids();
        pids.push(self.child.id());
        pids
    }

    /// Sends the buffered lines. Returns false if the child has written nothing by `deadline`.
    pub(super) fn wait_for_output(&mut self, deadline: Instant) -> Result<bool> {
        self.input.flush()?;
        if !self.output.buffer().is_empty() {
            return Ok(true);
        }
        let timeout = Timespec::try_from(deadline.saturating_duration_since(Instant::now()))?;
        let mut output = [PollFd::new(self.output.get_ref(), PollFlags::IN)];
        Ok(rustix::io::retry_on_intr(|| poll(&mut output, Some(&timeout)))? > 0)
    }

    pub(super) fn connect(&mut self, devices: usize) -> Result<()> {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() * 1000;
        for group in Vec::from_iter(0..devices).chunks(LOGINS_IN_FLIGHT_MAX) {
            for &device in group {
                let line = json!({
                    "type": "connect",
                    "connection": device,
                    "user": user_of(device),
                    "issued_at_ms": now_ms,
                });
                writeln!(self.input, "{line}")?;
            }
            self.input.flush()?;
            for _ in group {
                self.expect("connected")?;
            }
        }
        Ok(())
    }

    fn read_line(&mut self) -> Result<()> {
        self.line.clear();
        ensure!(self.output.read_line(&mut self.line)? > 0, "the child has exited");
        Ok(())
    }

    fn expect(&mut self, kind: &str) -> Result<()> {
        self.read_line()?;
        let line: ChildLine<'_> = serde_json::from_str(&self.line)?;
        ensure!(line.kind == kind, "the child wrote {}", self.line);
        Ok(())
    }
}

impl MeasuredGateway for FastParent {
    fn send(&mut self, sender: usize, id: u64, to: String) -> Result<()> {
        let text = str::from_utf8(&BODY)?;
        write!(self.input, r#"{{"type":"send","connection":{sender},"id":"{id:032x}","#)?;
        Ok(writeln!(self.input, r#""to":"{to}","text":"{text}"}}"#)?)
    }

    fn receive(&mut self, arrived: &mut Vec<u64>) -> Result<()> {
        self.input.flush()?;
        loop {
            self.read_line()?;
            let ChildLine { kind, connection, seq, id } = serde_json::from_str(&self.line)?;
            if kind == "message" {
                writeln!(
                    self.input,
                    r#"{{"type":"ack","connection":{connection},"seq":"{seq}"}}"#
                )?;
                let (_, digits) = id.rsplit_once('-').context("an id is no UUID")?;
                arrived.push(u64::from_str_radix(digits, 16)?);
            } else {
                ensure!(kind == "sent", "the child wrote {}", self.line);
            }
            if !self.output.buffer().contains(&b'\n') {
                return Ok(());
            }
        }
    }
}

impl Drop for FastParent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
