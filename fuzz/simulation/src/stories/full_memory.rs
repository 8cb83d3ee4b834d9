//! A story of a backlog that fills the memory of three small nodes.

use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use rand::seq::IndexedRandom as _;
use switchboard_campaign::checks::{DELIVERY_TIMEOUT, Guarantee, RECOVERY_TIMEOUT};
use switchboard_engine::directory::Directory;
use switchboard_engine::{DirectoryError, Expiry, ValueError};
use switchboard_sdk::Client;
use tokio::time::{sleep, timeout};

use super::scene::{Scene, up_to_ms};
use super::side_cluster::{SideCluster, connect_to};
use crate::host::Host;
use crate::kernel::SMALL_MACHINE_ROOT;

const NODES: [Host; 3] = [Host::SideNode(1), Host::SideNode(2), Host::SideNode(3)];
const VALUE_BYTES: usize = 4_000;
const VALUES_AT_ONCE: usize = 16;
/// Twice as many as the nodes can hold.
const VALUES_MAX: usize = 1_400;
const MESSAGES_MAX: usize = 200;

/// Values take most of the memory, because they cost less time than messages. The nodes refuse what would
/// grow, also after a restart. Each recipient still logs in and reads, and then writes are taken again.
pub(super) async fn fill_and_drain(scene: Scene) -> Result<()> {
    let mut cluster = SideCluster::found_on(SMALL_MACHINE_ROOT, "small", &NODES).await?;
    let client = connect_to(&NODES);
    let directory = client.directory();
    let gateway = directory.gateway(scene.user).await?;
    fill_with_values(&client).await?;
    client.values().delete("value-0").await?;
    let recipients = fill_with_messages(scene, &directory).await?;

    let restarted = [*NODES.choose(&mut rand::rng()).expect("there are nodes")];
    cluster.kill(&restarted);
    sleep(up_to_ms(2_000)).await;
    cluster.start(&restarted);
    cluster.wait_for_service().await?;
    let login = gateway.connect(("newcomer", 1), SystemTime::now()).await;
    scene.check(Guarantee::Bounded, login.is_err(), "a full store takes a new user");

    for number in 0..recipients {
        let user = name_recipient(number);
        let drain = async {
            let connect = || gateway.connect((user.as_str(), 1), SystemTime::now());
            let connection = scene.insist(connect).await?;
            let message = connection.next().await?.context("the connection has ended")?;
            anyhow::Ok(connection.ack(&message).await?)
        };
        let is_drained = matches!(timeout(DELIVERY_TIMEOUT, drain).await, Ok(Ok(())));
        scene.check(Guarantee::NothingMissed, is_drained, "a full store keeps a recipient out");
    }
    let send = scene.insist(|| directory.send(("shop", 1), 1, "newcomer", ""));
    let is_taken = matches!(timeout(RECOVERY_TIMEOUT, send).await, Ok(Ok(_)));
    scene.check(Guarantee::Recovery, is_taken, "a drained store takes no message");
    Ok(())
}

fn name_recipient(number: usize) -> String {
    format!("recipient-{number:054}")
}

async fn fill_with_values(client: &Client) -> Result<()> {
    let values = client.values();
    let put = |number| values.put(format!("value-{number}"), vec![0; VALUE_BYTES], Expiry::Never);
    let mut first = 0;
    loop {
        ensure!(first < VALUES_MAX, "the nodes take values beyond their memory");
        let results = futures::future::join_all((first..first + VALUES_AT_ONCE).map(put)).await;
        if results.iter().any(|result| matches!(result, Err(ValueError::MemoryFull { .. }))) {
            return Ok(());
        }
        first += VALUES_AT_ONCE;
    }
}

/// Returns the number of recipients for whom a message waits.
async fn fill_with_messages(scene: Scene, directory: &Directory) -> Result<usize> {
    let mut recipients = 0;
    loop {
        ensure!(recipients < MESSAGES_MAX, "the nodes take messages beyond their memory");
        match directory.send(("shop", 1), 1, name_recipient(recipients).as_str(), "shipped").await {
            Ok(_) => recipients += 1,
            Err(DirectoryError::Unavailable { message }) if message.contains("memory") => {
                scene.check(
                    Guarantee::Bounded,
                    recipients > 0,
                    "a store with room takes no message",
                );
                return Ok(recipients);
            }
            Err(error) => return Err(error.into()),
        }
    }
}
