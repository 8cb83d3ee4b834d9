//! Gives the users of `switchboard bench` what real users have.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_api::v1::{
    DeviceKeys, DeviceList, DeviceRef, ItemStatus, PublishKeysRequest, claim_request,
};
use switchboard_loadgen::{bench::register, load::user_name};
use switchboard_sdk::{Client, ClientOptions, Registration};

use super::StoreCluster;
use crate::run::BenchRun;
use crate::workload::messenger_users::{LIST_OF_ONE, LIST_OF_TWO, PUSH_TOKEN};
use crate::workload::{ONE_TIME_KEYS, PUBLIC_KEY_BYTES};

const PUBLISHES_IN_FLIGHT: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const SECOND_DEVICE: u32 = 5_000;

/// The default of `switchboard bench --users`.
const BENCH_USERS: u64 = 100_000;

/// Starts a cluster in which the users of `switchboard bench` have keys and a device list.
pub(crate) fn start_with_keys<const NODES: usize>(
    run: &BenchRun,
    shards: u32,
) -> Result<StoreCluster> {
    let cluster = StoreCluster::start::<NODES>(run, shards)?;
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(add_keys(&cluster.addresses(), run.scaled(BENCH_USERS)))?;
    Ok(cluster)
}

/// Publishes keys for each primary device, and a device list.
pub(crate) async fn add_keys(addresses: &str, users: u64) -> Result<()> {
    publish_keys(&connect(addresses).await?, users, 1, Some(LIST_OF_ONE)).await
}

/// Like [`add_keys`], with a second device that has a push token. It is connected until the returned
/// registration ends.
pub(crate) async fn add_keys_and_second_devices(
    addresses: &str,
    users: u64,
) -> Result<Registration> {
    let client = connect(addresses).await?;
    let (registration, lease) = register(&client, "second-devices").await?;
    let item = |number| claim_request::Item {
        device: Some(DeviceRef { user: user_name(number), device: SECOND_DEVICE }),
        connection_id: number + 1,
        push_token: String::from_utf8_lossy(PUSH_TOKEN).into_owned(),
        ..Default::default()
    };
    for first in (0..users).step_by(ITEMS_PER_BATCH_MAX) {
        let items = (first..users).take(ITEMS_PER_BATCH_MAX).map(item).collect();
        let claims = client.claim(lease.gateway_id, lease.incarnation, items).await?;
        ensure!(claims.iter().all(|it| it.status() == ItemStatus::Ok), "a claim was refused");
    }
    publish_keys(&client, users, 1, None).await?;
    publish_keys(&client, users, SECOND_DEVICE, Some(LIST_OF_TWO)).await?;
    Ok(registration)
}

async fn connect(addresses: &str) -> Result<Client> {
    let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
    let client = Client::connect(&addresses, ClientOptions::default())?;
    client.ready(CONNECT_TIMEOUT).await?;
    Ok(client)
}

async fn publish_keys(
    client: &Client,
    users: u64,
    device: u32,
    list: Option<&'static [u8]>,
) -> Result<()> {
    let publish = async |number: u64| {
        let fallback_key = Bytes::from_static(&[7; PUBLIC_KEY_BYTES]);
        let one_time_keys = vec![fallback_key.clone(); ONE_TIME_KEYS.into()];
        let request = PublishKeysRequest {
            device: Some(DeviceRef { user: user_name(number), device }),
            keys: Some(DeviceKeys { one_time_keys, fallback_key }),
            device_list: list.map(|it| DeviceList {
                version: 1,
                signed: it.into(),
                previous_version: 0,
            }),
            ..PublishKeysRequest::default()
        };
        let status = client.publish_keys(request).await?.status();
        ensure!(status == ItemStatus::Ok, "the keys of user {number} were refused: {status:?}");
        Ok(())
    };
    let publishes = stream::iter(0..users).map(publish);
    publishes.buffer_unordered(PUBLISHES_IN_FLIGHT).try_collect().await
}
