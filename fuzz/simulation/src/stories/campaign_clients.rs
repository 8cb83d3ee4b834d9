//! The long stories that run the clients and checkers of the fault campaign.

use std::time::Duration;

use anyhow::Result;
use switchboard_campaign::checks::{ClientLoad, DeviceTraffic, check_histories, check_value_round};
use switchboard_device::{Device, DeviceOptions};
use switchboard_histories::values::redis_client::RedisAccess;
use tokio::time::sleep;

use super::devices::device_options;
use super::scene::Scene;
use crate::cluster::{FOUNDERS, REDIS_PASSWORD, connect_client, list_addresses};
use crate::host::{Host, Port};

const MESSAGES_PER_SECOND: u64 = 4;
/// How long log time may lag after a step of a clock. If only two clocks are known, it follows the
/// slower one, and catches up 20 s after that clock is right again.
const CLOCK_STEP_EFFECT: Duration = Duration::from_secs(60);
const END_CHECK_INTERVAL: Duration = Duration::from_millis(500);

fn load_of(scene: Scene) -> ClientLoad {
    ClientLoad { seed: scene.world.seed, messages_per_second: MESSAGES_PER_SECOND }
}

/// Devices write to each other, and go offline and online. The ledger follows each message.
pub(super) async fn run_device_traffic(scene: Scene) -> Result<()> {
    let traffic = DeviceTraffic::new(rand::random(), scene.world.journal.clone());
    let start = |user: &str| {
        Device::start(DeviceOptions { manual_ack: true, ..device_options(user, &Host::GATEWAYS) })
    };
    traffic.add_plain_users(start).await;
    let drain = async {
        while !scene.have_faults_ended() {
            sleep(END_CHECK_INTERVAL).await;
        }
        traffic.drain().await;
    };
    tokio::select! {
        result = traffic.run(MESSAGES_PER_SECOND) => result?,
        () = drain => {}
    }
    traffic.finish(true).await;
    Ok(())
}

/// Plain gRPC clients use the sessions and mailboxes of a few users. Each history must be linearizable.
pub(super) async fn record_users(scene: Scene) -> Result<()> {
    let stop = scene.world.timeline.have_faults_ended();
    check_histories(&connect_client(), load_of(scene), &scene.world.journal, stop).await
}

/// The same for values, by gRPC and the Redis port, with scripts, transactions and publications.
pub(super) async fn record_values(scene: Scene) -> Result<()> {
    let world = scene.world;
    let mut number = 0;
    while !scene.have_faults_ended() {
        number += 1;
        let addresses = list_addresses(&world.cluster.nodes(), Port::Grpc);
        let redis = RedisAccess {
            addresses: list_addresses(&FOUNDERS, Port::Redis),
            password: REDIS_PASSWORD.to_owned(),
        };
        let may_lag_since =
            |began| world.last_clock_step.lock().is_some_and(|at| at + CLOCK_STEP_EFFECT > began);
        check_value_round(load_of(scene), number, addresses, redis, &world.journal, may_lag_since)
            .await;
    }
    Ok(())
}
