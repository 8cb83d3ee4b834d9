//! C11tls: messages as people run them: three store nodes, a gateway with its chat, and mutual TLS
//! between all of them.
//!
//! The devices of C11 run their four loads over plain TCP. Then 200 devices of the client library
//! connect with TLS, encrypt end to end, and keep a database. Each writes to the next one, after a first
//! message that starts their session. Latency counts until the recipient has decrypted and stored a
//! message. The databases are in memory, because real devices do not share the servers' disk.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use futures::stream::{Stream, StreamExt as _, poll_fn, select_all};
use switchboard_device::Trust;
use switchboard_messenger::{
    DatabaseKey, DeviceOptions, MessageBody, Messenger, MessengerEvent, Update,
};
use tokio::time::{sleep_until, timeout};

use super::end_to_end::{create_plan, list_loads};
use crate::chat_client::{DeviceProtocol, user_of};
use crate::deployment::FullDeployment;
use crate::entry::{ReportEntry, load};
use crate::measure::Throughput;
use crate::run::BenchRun;

const ENCRYPTING_DEVICES: u64 = 200;
const RATES: [u32; 2] = [200, 1_000];
const SECONDS: u64 = 5;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = Vec::new();
    for (name, messages) in list_loads() {
        run.print_progress(format_args!("C11tls: {messages}"));
        let deployment = FullDeployment::start_replicated(run)?;
        let plan = create_plan(run, messages);
        let figures = deployment.chat_servers()?.measure_messages::<DeviceProtocol>(plan)?;
        entries.push(load(&format!("C11tls.{name}"), messages.to_string(), figures.throughput));
    }
    run.print_progress("C11tls: devices that encrypt");
    let deployment = FullDeployment::start_replicated(run)?;
    let databases = tempfile::tempdir_in("/dev/shm")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let count = run.scaled(ENCRYPTING_DEVICES) as usize;
    let mut ring = runtime.block_on(DeviceRing::start(&deployment, databases.path(), count))?;
    runtime.block_on(ring.exchange(count as u32, RATES[0]))?;
    for rate in RATES {
        let count = rate * run.scaled_seconds(SECONDS) as u32;
        let figures = Throughput::measure(&deployment.pids(), |latencies| {
            *latencies = runtime.block_on(ring.exchange(count, rate))?;
            Ok(count.into())
        })?;
        let description = format!("devices with TLS and encryption, {rate} a second");
        entries.push(load(&format!("C11tls.encrypted{rate}"), description, figures));
    }
    Ok(entries)
}

/// Device N sends its messages to device N + 1, and the last one to the first.
struct DeviceRing {
    devices: Vec<Messenger>,
    updates: Box<dyn Stream<Item = Update> + Unpin>,
}

impl DeviceRing {
    async fn start(
        deployment: &FullDeployment,
        dir: &std::path::Path,
        count: usize,
    ) -> Result<Self> {
        let gateway = deployment.gateway_addresses()?.parse()?;
        let key = DatabaseKey::create();
        let trust = Trust::authority(&deployment.authority())?;
        let options =
            DeviceOptions { trust: Some(trust), ..DeviceOptions::new("", 1, vec![gateway]) };
        let start = async |number| {
            let options = DeviceOptions { user: user_of(number).into(), ..options.clone() };
            let (device, mut updates) =
                Messenger::start(options, dir.join(user_of(number)), &key).await?;
            while timeout(ARRIVAL_TIMEOUT, updates.recv()).await?.context("a device stopped")?
                != Update::Drained
            {}
            anyhow::Ok((device, poll_fn(move |context| updates.poll_recv(context))))
        };
        let (devices, updates): (_, Vec<_>) =
            try_join_all((0..count).map(start)).await?.into_iter().unzip();
        Ok(Self { devices, updates: Box::new(select_all(updates)) })
    }

    /// Sends `count` messages, and returns the time from when each was due until it had arrived.
    async fn exchange(&mut self, count: u32, per_second: u32) -> Result<Vec<Duration>> {
        let began = Instant::now();
        let due_at = |number: u32| began + Duration::from_secs(number.into()) / per_second;
        let send = async |number: u32| {
            sleep_until(due_at(number).into()).await;
            let [from, to] = [number, number + 1].map(|it| it as usize % self.devices.len());
            anyhow::Ok(self.devices[from].send(user_of(to), format!("{number:0256}")).await?)
        };
        let receive = async {
            let mut latencies = Vec::new();
            while latencies.len() < count as usize {
                let update = timeout(ARRIVAL_TIMEOUT, self.updates.next()).await?;
                let Update::Messenger(MessengerEvent::Message(message)) =
                    update.context("all devices stopped")?
                else {
                    continue;
                };
                match message.body {
                    MessageBody::Text(text) if message.is_encrypted => {
                        latencies.push(due_at(text.parse()?).elapsed())
                    }
                    other => bail!("unexpected message: {other:?}"),
                }
            }
            Ok(latencies)
        };
        Ok(tokio::try_join!(try_join_all((0..count).map(send)), receive)?.1)
    }
}
