//! `GET /v1/cluster/mailboxes`: the mailboxes in which most messages wait.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use serde_json::{Map, Value, json};
use switchboard_api::v1::{self, deepest_mailboxes_response::Mailbox};
use switchboard_raft::NodeId;
use tokio::{sync::Mutex, time::Instant};

use super::{ApiResult, HttpApi, cluster_view::ClusterView, request::insert_user};
use crate::{limits, mailboxes::deepest::merge_deepest, store_node::StoreNode};

/// The answer of the last search, and when it ended. The lock is held during a search, so that
/// concurrent requests share its answer.
#[derive(Default)]
pub(super) struct LastMailboxSearch(Mutex<Option<(Instant, Value)>>);

pub(super) async fn list_deepest(api: Arc<HttpApi>) -> ApiResult {
    let mut last = api.last_mailbox_search.0.lock().await;
    if let Some((ended_at, answer)) = &*last
        && ended_at.elapsed() < limits::MAILBOX_SEARCH_REUSE
    {
        return Ok(answer.clone());
    }
    let answer = search(&api.store).await;
    *last = Some((Instant::now(), answer.clone()));
    Ok(answer)
}

/// Has one replica of each shard searched.
async fn search(store: &StoreNode) -> Value {
    let view = ClusterView::collect(store).await;
    let mut shards_by_node = BTreeMap::<NodeId, Vec<u32>>::new();
    for shard in &view.shards {
        if let Some(node) = shard.reporting_node {
            shards_by_node.entry(node).or_default().push(shard.shard);
        }
    }
    let ask = |(node, shards)| store.ask_node(node, v1::DeepestMailboxesRequest { shards });
    let (mut deepest, mut searched) = (Vec::new(), 0);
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
