//! Stories of carts under a rule. Each cart is settled in time or gives a notice, never both.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use rand::seq::IndexedRandom as _;
use switchboard_engine::{AsyncValues, ValueError};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::ledger::{Fate, NoticeContent, NoticeLedger};
use super::worker::NoticeSource;
use super::{WITNESS_NAMESPACE, act_as_new_users, choose_delay, choose_lifetime, run_with_workers};
use crate::cluster::FOUNDERS;
use crate::host::Port;
use crate::stories::scene::{Scene, up_to_ms};

/// Redis clients reach these namespaces as databases.
const CART_NAMESPACE: &str = "7";
const FLUSHED_NAMESPACE: &str = "8";
/// Longer than any run. It is the lifetime of notices, and of renewed carts.
const LONG_LIFETIME: Duration = Duration::from_hours(24);
/// The largest carts are stored on disk.
const CART_BYTES: [usize; 4] = [8, 100, 100, 5_000];
const CART_PAUSE_MS_MAX: u64 = 300;
const CARTS_OF_FLUSH: usize = 4;
const REDIS_TIMEOUT: Duration = Duration::from_secs(15);
const DELETE_SCRIPT: &str = "\"return redis.call('DEL', KEYS[1])\"";

/// Checkouts, renewals, new carts under the same key and erasures race with the expiry of carts.
pub(in crate::stories) async fn buy_or_release(scene: Scene) -> Result<()> {
    set_rule(scene, CART_NAMESPACE).await;
    let write = |ledger: Arc<NoticeLedger>| {
        act_as_new_users(scene, CART_PAUSE_MS_MAX, move |scene| shop(scene, ledger.clone()))
    };
    run_with_workers(scene, NoticeSource::Namespace(CART_NAMESPACE), write).await
}

/// A flush gives no notice for the carts that it removes, and loses none of those that had expired.
pub(in crate::stories) async fn flush(scene: Scene) -> Result<()> {
    set_rule(scene, FLUSHED_NAMESPACE).await;
    let write = |ledger: Arc<NoticeLedger>| async move {
        let mut may_flush_late = false;
        let mut round = 0;
        while !scene.have_faults_ended() {
            round += 1;
            may_flush_late |= fill_and_flush(scene, &ledger, round, may_flush_late).await.is_err();
        }
    };
    run_with_workers(scene, NoticeSource::Namespace(FLUSHED_NAMESPACE), write).await
}

async fn set_rule(scene: Scene, namespace: &str) {
    let values = scene.here.client.values().in_namespace(namespace);
    while scene.call("keep_expired", values.keep_expired(LONG_LIFETIME)).await.is_err() {
        sleep(up_to_ms(1_000)).await;
    }
}

async fn shop(scene: Scene, ledger: Arc<NoticeLedger>) -> Result<()> {
    let values = scene.here.client.values().in_namespace(CART_NAMESPACE);
    let (shop, user) = match rand::random_range(0..3) {
        0 => (CartClient::Redis, None),
        1 => (CartClient::Sdk(values), None),
        _ => (CartClient::Sdk(values.of_user(scene.user)), Some(scene.user)),
    };
    let cart = fill_cart(user, scene.user, 'a');
    let lifetime = choose_lifetime();
    ledger.set_fate(&cart, Fate::Unknown);
    ensure!(shop.open(&cart, lifetime).await?, "the key is in use");
    sleep(choose_delay(lifetime)).await;

    let fate = match rand::random_range(0..8) {
        0..3 => settled_if(shop.check_out(scene.user).await?),
        3..5 => settled_if(shop.renew(scene.user).await?),
        5 if user.is_some() => {
            scene.here.directory.erase(scene.user).await?;
            Fate::Erased(Instant::now())
        }
        6 => {
            ledger.set_fate(&cart, Fate::Expired);
            let next = fill_cart(user, scene.user, 'b');
            ledger.set_fate(&next, Fate::Unknown);
            let is_stored = shop.open(&next, choose_lifetime()).await?;
            ledger.set_fate(&next, settled_if(!is_stored));
            Fate::Expired
        }
        _ => Fate::Expired,
    };
    ledger.set_fate(&cart, fate);
    Ok(())
}

fn settled_if(is_settled: bool) -> Fate {
    if is_settled { Fate::Settled } else { Fate::Expired }
}

fn fill_cart(user: Option<&str>, key: &str, edition: char) -> NoticeContent {
    let bytes = *CART_BYTES.choose(&mut rand::rng()).expect("there are sizes");
    let items = (1..bytes).map(|_| rand::random_range('c'..='z'));
    let data = String::from_iter([edition].into_iter().chain(items));
    NoticeContent { user: user.map(Into::into), key: key.into(), data: data.into_bytes() }
}

/// Each call returns true if it has changed the cart. After an error, that is unknown.
enum CartClient {
    Sdk(AsyncValues),
    Redis,
}

impl CartClient {
    /// Stores the cart unless its key is in use.
    async fn open(&self, cart: &NoticeContent, lifetime: Duration) -> Result<bool> {
        match self {
            Self::Sdk(values) => {
                match values.put_if_absent(&cart.key, &cart.data, lifetime).await {
                    Ok(_) => Ok(true),
                    Err(ValueError::Conflict { .. }) => Ok(false),
                    Err(error) => Err(error.into()),
                }
            }
            Self::Redis => {
                let key = cart.key.escape_ascii();
                let data = cart.data.escape_ascii();
                let command = format!("SET {key} {data} NX PX {}", lifetime.as_millis());
                call_redis(CART_NAMESPACE, &command).await
            }
        }
    }

    async fn check_out(&self, key: &str) -> Result<bool> {
        match self {
            Self::Sdk(values) => Ok(values.delete(key).await?),
            Self::Redis if rand::random() => {
                call_redis(CART_NAMESPACE, &format!("DEL {key}")).await
            }
            Self::Redis => {
                call_redis(CART_NAMESPACE, &format!("EVAL {DELETE_SCRIPT} 1 {key}")).await
            }
        }
    }

    async fn renew(&self, key: &str) -> Result<bool> {
        match self {
            Self::Sdk(values) => Ok(values.touch(key, LONG_LIFETIME).await?),
            Self::Redis => {
                let command = format!("EXPIRE {key} {}", LONG_LIFETIME.as_secs());
                call_redis(CART_NAMESPACE, &command).await
            }
        }
    }
}

/// Sends a command to any node. Returns true for `OK` and 1, and false for a null and 0.
async fn call_redis(database: &str, command: &str) -> Result<bool> {
    let node = *FOUNDERS.choose(&mut rand::rng()).expect("there are founders");
    let exchange = async {
        let mut stream = TcpStream::connect(node.address(Port::Redis)).await?;
        stream.write_all(format!("SELECT {database}\r\n{command}\r\n").as_bytes()).await?;
        let mut lines = BufReader::new(stream).lines();
        let _selected = lines.next_line().await?;
        lines.next_line().await?.context("the connection is closed")
    };
    match timeout(REDIS_TIMEOUT, exchange).await??.as_str() {
        "+OK" | ":1" => Ok(true),
        "$-1" | ":0" => Ok(false),
        reply => bail!("{reply}"),
    }
}

/// Fails if the outcome of the flush is unknown. Such a flush may remove any later cart.
async fn fill_and_flush(
    scene: Scene,
    ledger: &NoticeLedger,
    round: u32,
    may_flush_late: bool,
) -> Result<()> {
    let values = &scene.here.client.values().in_namespace(FLUSHED_NAMESPACE);
    let witnesses = &values.in_namespace(WITNESS_NAMESPACE);
    let lifetime = choose_lifetime();
    let delay = choose_delay(lifetime);
    let open = |number| async move {
        let cart = fill_cart(None, &format!("{}-{round}-{number}", scene.user), 'a');
        ledger.set_fate(&cart, Fate::Unknown);
        sleep(up_to_ms(50)).await;
        witnesses.put(&cart.key, "", lifetime).await.ok()?;
        values.put(&cart.key, &cart.data, lifetime).await.ok()?;
        Some(cart)
    };
    let carts = Vec::from_iter(join_all((0..CARTS_OF_FLUSH).map(open)).await.into_iter().flatten());
    sleep(delay).await;

    if let Some(cart) = carts.first()
        && !may_flush_late
        && matches!(values.get(&cart.key).await, Ok(None))
    {
        ledger.set_fate(cart, Fate::Expired);
    }
    call_redis(FLUSHED_NAMESPACE, "FLUSHDB").await?;
    for cart in &carts {
        if matches!(witnesses.get(&cart.key).await, Ok(Some(_))) {
            ledger.set_fate(cart, Fate::Settled);
        }
    }
    Ok(())
}
