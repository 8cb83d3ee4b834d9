//! Changes of the membership, and a flood of messages.

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use switchboard_api::limits::{ITEMS_PER_BATCH_MAX, MAILBOX_MESSAGES_MAX};
use switchboard_api::v1::{DrainNodeRequest, ItemStatus, NodeInfo, enqueue_request, stat_request};
use switchboard_sdk::Client;

use super::{ServerFaultInjector, sleep_within};
use crate::clients::{first_device, store_message};
use crate::limits::MAJORITY_OUTAGE_MS;
use crate::results::Guarantee;

/// Batches of a flood: more than a mailbox holds.
const FLOOD_BATCHES: usize = MAILBOX_MESSAGES_MAX as usize / ITEMS_PER_BATCH_MAX + 2;

async fn is_member(client: &Client, node_id: u64) -> Result<bool> {
    let mut nodes = client.list_nodes().await?.into_iter().filter_map(|member| member.node);
    Ok(nodes.any(|node| node.node_id == node_id))
}

impl ServerFaultInjector<'_> {
    /// Follows the manual. If the old node runs, any store may be killed while the replicas move.
    pub(super) fn replace_node(&mut self) -> Result<String> {
        let old = self.choose_store();
        let is_dead = self.random.random();
        let new = self.servers.free_store_host()?;
        let old_id = self.servers.node_id(old);
        if is_dead {
            self.servers.kill(old)?;
        }
        self.servers.add(new)?;
        let node = NodeInfo { node_id: self.servers.node_id(new), address: new.address() };
        self.operator.repeat("add a node", async |client| {
            Ok(client.add_node(node.clone(), "", false).await?)
        })?;
        let drain = DrainNodeRequest { node_id: old_id, ..Default::default() };
        self.operator.repeat("drain a node", async |it| Ok(it.drain_node(drain).await?))?;
        let mut description = format!("{new} replaces {old}");
        if is_dead {
            description += ", which is dead";
        } else if self.random.random() {
            let victim = self.choose_store();
            sleep_within(MAJORITY_OUTAGE_MS, self.random);
            self.servers.kill(victim)?;
            self.servers.start(victim)?;
            description += &format!(", while {victim} gets SIGKILL");
        }
        self.operator.repeat("remove a drained node", async |client| {
            // An attempt without an answer may have succeeded.
            if let Err(error) = client.remove_node(old_id).await {
                ensure!(!is_member(client, old_id).await?, error);
            }
            Ok(())
        })?;
        self.servers.remove_store(old)?;
        Ok(description)
    }

    pub(super) fn flood_mailbox(&mut self) -> Result<String> {
        let user = format!("flooded-{}", self.random.random::<u32>());
        let device = first_device(&user);
        let mut refused = 0;
        for _ in 0..FLOOD_BATCHES {
            let batch: Vec<enqueue_request::Item> =
                (0..ITEMS_PER_BATCH_MAX).map(|_| store_message(&user)).collect();
            refused += self.operator.repeat("flood a mailbox", async |client| {
                let results = client.enqueue(batch.clone()).await?;
                let count = |status| results.iter().filter(|it| it.status() == status).count();
                let open = count(ItemStatus::Unavailable) + count(ItemStatus::Overloaded);
                ensure!(open == 0, "{open} messages got no answer");
                Ok(count(ItemStatus::MailboxFull))
            })?;
        }
        let messages = self.operator.repeat("count the messages of a mailbox", async |client| {
            let item = stat_request::Item { device: Some(device.clone()), with_push_token: false };
            let result = client.stat(vec![item]).await?.pop().context("no result")?;
            ensure!(result.status() == ItemStatus::Ok, "the status is {:?}", result.status());
            Ok(result.messages)
        })?;
        let is_bounded = refused > 0 && messages <= MAILBOX_MESSAGES_MAX;
        self.journal.check(Guarantee::Bounded, is_bounded, || {
            format!("a flooded mailbox has refused {refused} messages and holds {messages}")
        });
        self.operator.repeat("purge a mailbox", async |client| {
            Ok(client.purge(device.clone(), "fault campaign").await?)
        })?;
        Ok(format!("a mailbox is flooded, and refuses {refused} messages"))
    }
}
