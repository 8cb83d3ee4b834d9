//! A gateway on the `Directory`, with a task for each connection, send and acknowledgement.

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use switchboard_engine::directory::Connection;
use switchboard_engine::{Directory, Options, Store};
use switchboard_sdk::{Client, ClientOptions};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::traffic::{BODY, GatewayStore, GatewayTraffic, MeasuredGateway};
use crate::chat_client::{MessagePlan, user_of};
use crate::measure::Throughput;

/// The id of a message that has arrived, or the failure of any call.
type ArrivalResult = Result<u64>;

struct RustGateway<'a> {
    runtime: &'a Runtime,
    connections: Vec<Arc<Connection>>,
    reports: Sender<ArrivalResult>,
    arrivals: Receiver<ArrivalResult>,
}

pub(super) fn measure(store: &GatewayStore, plan: MessagePlan, each: usize) -> Result<Throughput> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let _entered = runtime.enter();
    let directory: Directory = match store {
        GatewayStore::Embedded(dir) => Store::open(dir, Options::default())?.into(),
        GatewayStore::Cluster(cluster) => {
            let addresses = Vec::from_iter(cluster.addresses().split(',').map(str::to_owned));
            Client::connect(&addresses, ClientOptions::default())?.into()
        }
    };
    let gateway = runtime.block_on(directory.gateway("rust"))?;
    let connect = |device| gateway.connect((user_of(device), 1), SystemTime::now());
    let connections = runtime.block_on(try_join_all((0..plan.devices).map(connect)))?;
    let connections = Vec::from_iter(connections.into_iter().map(Arc::new));
    let (reports, arrivals) = channel(each * plan.devices);
    for connection in &connections {
        spawn_call(&reports, receive_all(connection.clone(), reports.clone()));
    }
    let gateway = RustGateway { runtime: &runtime, connections, reports, arrivals };
    GatewayTraffic::measure(gateway, plan, each, &store.pids())
}

async fn receive_all(connection: Arc<Connection>, reports: Sender<ArrivalResult>) -> Result<()> {
    loop {
        let message = connection.next().await?.context("a connection has ended")?;
        reports.send(Ok(message.id() as u64)).await?;
        let connection = connection.clone();
        spawn_call(&reports, async move { Ok(connection.ack(&message).await?) });
    }
}

fn spawn_call(
    reports: &Sender<ArrivalResult>,
    call: impl Future<Output = Result<()>> + Send + 'static,
) {
    let reports = reports.clone();
    tokio::spawn(async move {
        if let Err(error) = call.await {
            let _ = reports.send(Err(error)).await;
        }
    });
}

impl MeasuredGateway for RustGateway<'_> {
    fn send(&mut self, sender: usize, id: u64, to: String) -> Result<()> {
        let connection = self.connections[sender].clone();
        spawn_call(&self.reports, async move {
            connection.send(id.into(), to, BODY.as_slice()).await?;
            Ok(())
        });
        Ok(())
    }

    fn receive(&mut self, arrived: &mut Vec<u64>) -> Result<()> {
        let mut results = Vec::new();
        self.runtime.block_on(self.arrivals.recv_many(&mut results, self.reports.max_capacity()));
        for result in results {
            arrived.push(result?);
        }
        Ok(())
    }
}
