//! Cuts the power of a store during a checkpoint, or just after it. A checkpoint is rare and takes
//! milliseconds, so a power cut at a random time seldom comes near one.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;
use rand::RngExt as _;
use switchboard_api::limits::{BODY_BYTES_MAX, FETCH_BYTES_MAX};
use switchboard_api::shard_of;
use switchboard_api::v1::{FetchRequest, ItemStatus, enqueue_request};
use switchboard_sdk::Error;

use super::{ServerFaultInjector, sleep_within};
use crate::clients::{first_device, store_message};
use crate::limits::{MAJORITY_OUTAGE_MS, RECOVERY_TIMEOUT};
use crate::results::Guarantee;
use crate::testbed::{StoreDisk, TestHost};

/// Messages of the largest size that exceed the 1 MiB after which a shard takes a checkpoint.
const MESSAGES_PER_CHECKPOINT: usize = 17;
/// Time from these messages to the power cut. A store looks for due checkpoints twice a second.
const MESSAGES_TO_CUT_MS: Range<u64> = 1_000..2_000;

impl ServerFaultInjector<'_> {
    pub(super) fn cut_power_at_checkpoint(&mut self) -> Result<String> {
        let host = self.choose_store();
        let is_stalled = self.random.random::<bool>();
        let user = format!("checkpointed-{}", self.random.random::<u32>());
        let body = Bytes::from(vec![self.random.random::<u8>(); BODY_BYTES_MAX]);
        self.servers.ensure_running(host)?;
        let pid = self.servers.process(host)?.pid();
        // The stall outlasts this function.
        let stall_ms = RECOVERY_TIMEOUT.as_secs() * 2_000;
        let stall = is_stalled.then(|| StoreDisk::delay_directory_syncs(pid, stall_ms));
        let stall = stall.transpose()?;

        self.cause_checkpoint(&user, &body)?;
        sleep_within(MESSAGES_TO_CUT_MS, self.random);
        self.kill_stalled_store(host, stall)?;
        StoreDisk(host).fail()?;
        sleep_within(MAJORITY_OUTAGE_MS, self.random);
        self.boot(host)?;

        self.check_bodies(host, &user, &body)?;
        self.operator.repeat("purge a mailbox", async |client| {
            Ok(client.purge(first_device(&user), "fault campaign").await?)
        })?;
        let moment = if is_stalled { "during" } else { "just after" };
        Ok(format!("{host} loses power {moment} a checkpoint"))
    }

    /// Stores a little more than 1 MiB for a user.
    pub(super) fn cause_checkpoint(&self, user: &str, body: &Bytes) -> Result<()> {
        let message = |_| enqueue_request::Item { body: body.clone(), ..store_message(user) };
        let batch: Vec<_> = (0..MESSAGES_PER_CHECKPOINT).map(message).collect();
        self.operator.repeat("store large messages", async |client| {
            for result in client.enqueue(batch.clone()).await? {
                let is_stored = matches!(result.status(), ItemStatus::Ok | ItemStatus::Duplicate);
                ensure!(is_stored, "the status is {:?}", result.status());
            }
            Ok(())
        })
    }

    /// Makes the host the leader and reads the messages from it, because a store reads no body at
    /// its start.
    fn check_bodies(&mut self, host: TestHost, user: &str, body: &Bytes) -> Result<()> {
        let shard = shard_of(user.as_bytes(), self.operator.shards());
        let node_id = self.servers.node_id(host);
        let device = Some(first_device(user));
        let request = FetchRequest { device, bytes_max: FETCH_BYTES_MAX, ..Default::default() };
        let loss = self.operator.repeat("read messages after a power cut", async |client| {
            if let Err(exit) = self.servers.ensure_running(host) {
                return Ok(Err(exit));
            }
            client.transfer_leader(shard, node_id).await?;
            let page = match client.fetch(request.clone()).await {
                // Another attempt could reach another leader, and hide the loss.
                Err(Error::Rejected { reason, message }) if reason == "UNREADABLE" => {
                    return Ok(Ok(Some(message)));
                }
                fetched => fetched?,
            };
            let intact = page.messages.iter().filter(|message| message.body == *body).count();
            let loss = format!("{intact} of {MESSAGES_PER_CHECKPOINT} messages are intact");
            Ok(Ok((intact != MESSAGES_PER_CHECKPOINT).then_some(loss)))
        })??;
        self.journal.check(Guarantee::SentIsSafe, loss.is_none(), || {
            format!("after a power cut of {host}: {}", loss.unwrap_or_default())
        });
        Ok(())
    }
}
