//! The steps of accidents in which a message finds no room in a mailbox, or expires in it.

use std::path::Path;

use anyhow::{Context, Result};
use switchboard_api::limits::{ITEMS_PER_BATCH_MAX, TTL_MS_MAX};
use switchboard_api::v1::{FetchRequest, ItemStatus, ack_request, enqueue_request};
use switchboard_harness::{ErrorOutput, TestProcess, dev_args};
use switchboard_messenger::{MessageState, Messenger};
use switchboard_sdk::{Client, ClientOptions};
use tokio::time::sleep;

use super::accident_run::AccidentRun;
use super::{first_device, store_message};
use crate::limits::{POLL_INTERVAL, SHORT_TTL};
use crate::testbed::isolated_binary;

const SERVER_DIR: &str = "short-ttl";

/// A server beside the cluster. Encrypted messages have the longest ttl, and lowering that in the
/// cluster would expire the messages of the other checks.
pub(super) struct ShortTtlServer {
    _process: TestProcess,
    client: Client,
}

impl AccidentRun<'_> {
    /// Delivers `after` to a second device only. So the writer has no reason to repeat it, and the
    /// first device has to ask. That device is shut down.
    pub(super) async fn write_to_full_mailbox(
        &mut self,
        writer: &Messenger,
        first: &Messenger,
    ) -> Result<()> {
        let second = self.link_second(first).await?;
        first.shutdown().await;
        let up_to_seq = self.fill_mailbox().await;
        self.write(writer, "after", MessageState::Delivered).await?;
        second.shutdown().await;
        // A purge would tell the device of a loss even if the full mailbox had not.
        let client = self.client;
        let device = Some(first_device(&self.reader));
        let item = ack_request::Item { device, up_to_seq, ..Default::default() };
        let make_room = || async {
            let results = client.ack(vec![item.clone()]).await.unwrap_or_default();
            Ok(results.iter().any(|it| it.status() == ItemStatus::Ok))
        };
        self.wait("the mailbox has room again", make_room).await
    }

    /// Returns the last seq. The shorter ttl keeps these messages out of the mailbox's history.
    async fn fill_mailbox(&mut self) -> u64 {
        self.awaited = "the mailbox is full";
        let filler =
            |_| enqueue_request::Item { ttl_ms: TTL_MS_MAX / 2, ..store_message(&self.reader) };
        let mut last_seq = 0;
        loop {
            let batch = (0..ITEMS_PER_BATCH_MAX).map(filler).collect();
            let results = self.client.enqueue(batch).await.unwrap_or_default();
            let stored = results.iter().flat_map(|it| &it.stored);
            last_seq = stored.map(|it| it.seq).fold(last_seq, u64::max);
            if results.iter().any(|it| it.status() == ItemStatus::MailboxFull) {
                return last_seq;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Call it before a device starts.
    pub(super) async fn use_server_with_short_ttl(
        &mut self,
        binary: &Path,
    ) -> Result<ShortTtlServer> {
        if Path::new(SERVER_DIR).exists() {
            std::fs::remove_dir_all(SERVER_DIR)?;
        }
        let ttl = ("SWITCHBOARD_LIMITS__TTL_MS_MAX", SHORT_TTL.as_millis().to_string());
        let binary = isolated_binary(binary).with_variables([ttl]);
        let binary = binary.with_errors(ErrorOutput::Temporary);
        let start = move || binary.start_ready(dev_args(Path::new(SERVER_DIR)));
        let process = tokio::task::spawn_blocking(start).await?.context("`dev` does not start")?;
        self.other_gateway = Some(process.address("gateway-tcp")?.to_string());
        let store = process.address("store-grpc")?.to_string();
        let client = Client::connect(&[store], ClientOptions::default())?;
        Ok(ShortTtlServer { _process: process, client })
    }

    pub(super) async fn wait_for_expiry(&mut self, server: &ShortTtlServer) -> Result<()> {
        let fetch = FetchRequest { device: Some(first_device(&self.reader)), ..Default::default() };
        let is_empty = || async {
            Ok(server.client.fetch(fetch.clone()).await.is_ok_and(|it| it.messages.is_empty()))
        };
        self.wait("the message expires", is_empty).await
    }
}
