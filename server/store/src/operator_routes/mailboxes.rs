//! `GET /v1/cluster/mailboxes`: the mailboxes in which most messages wait.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use serde_json::{Map, Value, json};
use switchboard_admin::{Admin, merge_deepest};
use switchboard_api::v1::{self, deepest_mailboxes_response::Mailbox};
use switchboard_http::{ApiResult, insert_user};
use switchboard_raft::NodeId;

pub(super) async fn list_deepest(admin: Arc<Admin>) -> ApiResult {
    Ok(admin.mailbox_search.reuse_or(search(&admin)).await)
}

/// Searches one replica of each shard, and merges the results.
async fn search(admin: &Admin) -> Value {
    let view = admin.collect_view().await;
    let mut shards_by_node = BTreeMap::<NodeId, Vec<u32>>::new();
    for shard in &view.shards {
        if let Some(node) = shard.reporting_node {
            shards_by_node.entry(node).or_default().push(shard.shard);
        }
    }
    let ask = |(node, shards)| {
        let answer_here = |it| admin.mailbox_search.find_deepest_mailboxes(it);
        admin.forwarder.ask_node(node, v1::DeepestMailboxesRequest { shards }, answer_here)
    };
    let mut deepest = Vec::new();
    let mut searched = 0;
    for response in join_all(shards_by_node.into_iter().map(ask)).await.into_iter().flatten() {
        merge_deepest(&mut deepest, response.mailboxes);
        searched += response.shards_searched as usize;
    }
    json!({
        "mailboxes": deepest.into_iter().map(mailbox_json).collect::<Vec<_>>(),
        "shards_missing": view.shards.len().saturating_sub(searched),
    })
}

fn mailbox_json(mailbox: Mailbox) -> Value {
    let device = mailbox.device.unwrap_or_default();
    let mut object = Map::new();
    insert_user(&mut object, &device.user);
    object.insert("device".to_owned(), device.device.into());
    object.insert("shard".to_owned(), mailbox.shard.into());
    object.insert("messages".to_owned(), mailbox.messages.into());
    object.insert("bytes".to_owned(), mailbox.bytes.into());
    object.insert("oldest_at_ms".to_owned(), mailbox.oldest_at_ms.into());
    Value::Object(object)
}
