//! A worker that takes notices, and sometimes dies with its leases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use switchboard_campaign::checks::Guarantee;
use switchboard_engine::directory::MissedDeadline;
use switchboard_engine::types::ExpiryReceipt;
use switchboard_engine::{DeviceId, ExpiredValue, TakeOptions};
use tokio::time::{sleep, timeout};

use super::ledger::{NoticeContent, NoticeLedger};
use crate::stories::scene::{Scene, up_to_ms};

pub(super) const LEASE: Duration = Duration::from_secs(2);
/// A take has to be answered within the usual pause, so it waits only briefly.
const WAIT: Duration = Duration::from_secs(1);
const TAKEN_MAX: usize = 16;
/// How often a worker dies during a take, and how often before it has acted on the notices.
const DEATH_SHARE: f64 = 0.1;
const RESTART_MS_MAX: u64 = 1_000;

#[derive(Clone, Copy)]
pub(super) enum NoticeSource {
    Namespace(&'static str),
    Deadlines,
}

type TakenNotice = (NoticeContent, ExpiryReceipt);

impl NoticeSource {
    async fn take(self, scene: Scene, options: TakeOptions) -> Result<Vec<TakenNotice>> {
        match self {
            Self::Namespace(name) => {
                let values = scene.here.client.values().in_namespace(name);
                Ok(values.take_expired(options).await?.iter().map(read_value).collect())
            }
            Self::Deadlines => {
                let missed = scene.here.directory.take_expired(options).await?;
                Ok(missed.iter().map(read_deadline).collect())
            }
        }
    }

    async fn ack(self, scene: Scene, receipts: Vec<ExpiryReceipt>) -> Result<()> {
        match self {
            Self::Namespace(name) => {
                Ok(scene.here.client.values().in_namespace(name).ack_expired(receipts).await?)
            }
            Self::Deadlines => Ok(scene.here.directory.ack_expired(receipts).await?),
        }
    }
}

fn read_value(value: &ExpiredValue) -> TakenNotice {
    let user = value.user().map(<[u8]>::to_vec);
    let content = NoticeContent { user, key: value.key().to_vec(), data: value.value().to_vec() };
    (content, value.receipt())
}

fn read_deadline(missed: &MissedDeadline) -> TakenNotice {
    let content =
        describe_deadline(missed.recipient(), missed.sender(), missed.id(), missed.note());
    (content, missed.receipt())
}

pub(super) fn describe_deadline(
    to: &[u8],
    from: &DeviceId,
    id: u128,
    note: &[u8],
) -> NoticeContent {
    let key = format!("message {id} from {}:{}", from.user.escape_ascii(), from.device);
    NoticeContent { user: Some(to.to_vec()), key: key.into_bytes(), data: note.to_vec() }
}

/// Never returns.
pub(super) async fn work(scene: Scene, source: NoticeSource, ledger: Arc<NoticeLedger>) {
    loop {
        let life = if rand::random_bool(DEATH_SHARE) { up_to_ms(300) } else { Duration::MAX };
        let round = timeout(life, take_and_acknowledge(scene, source, &ledger)).await;
        if !matches!(round, Ok(Ok(()))) {
            sleep(up_to_ms(RESTART_MS_MAX)).await;
        }
    }
}

async fn take_and_acknowledge(
    scene: Scene,
    source: NoticeSource,
    ledger: &NoticeLedger,
) -> Result<()> {
    let max = rand::random_range(1..=TAKEN_MAX);
    let options = TakeOptions::new().max(max).lease(LEASE).wait(WAIT);
    let began = Instant::now();
    let notices = scene.call("take_expired", source.take(scene, options)).await?;
    let violation = format!("a take of {max} notices returns {}", notices.len());
    scene.check(Guarantee::Bounded, notices.len() <= max, violation);
    for (content, receipt) in &notices {
        ledger.on_taken(content, *receipt, began);
    }
    if notices.is_empty() || rand::random_bool(DEATH_SHARE) {
        return Ok(());
    }
    for (content, _) in &notices {
        ledger.on_handled(content);
    }
    let receipts = notices.iter().map(|(_, receipt)| *receipt).collect();
    scene.call("ack_expired", source.ack(scene, receipts)).await?;
    for (content, _) in &notices {
        ledger.on_acknowledged(content);
    }
    Ok(())
}
