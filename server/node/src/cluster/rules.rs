//! Applies the configured limits of mailboxes and devices, and the format of the cluster, to the
//! shards. Both are part of a shard's replicated state.
//!
//! The leader of each shard proposes its own configuration if the shard's current limits differ.
//! While the nodes of a cluster are restarted with a new configuration, the limits of a shard may
//! change with its leader.

use std::sync::Arc;

use switchboard_api::limits::SHARDS_DEFAULT;
use switchboard_engine::internal::{Command, MetaState, RaiseFormat};
use switchboard_raft::{Group, Node, Overloaded, ProposeError};

use super::replicas::Replicas;
use crate::limits;

/// Why the limits of a shard were not set.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SetRulesError {
    #[error("the shard accepts no commands now: {0}")]
    Overloaded(#[from] Overloaded),
    #[error("the shard did not apply the command: {0}")]
    Propose(#[from] ProposeError),
}

/// Sets the limits of all shards that this node leads.
pub(crate) async fn keep_up_to_date(replicas: Arc<Replicas>) {
    let mut checks = tokio::time::interval(limits::RULES_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        checks.tick().await;
        for group in replicas.shard_replicas().iter().filter(|group| group.is_leader()) {
            // After an error, the next check tries again.
            if let Err(error) = set_rules(replicas.raft(), group).await {
                tracing::debug!(group = group.id(), %error, "limits not set");
            }
        }
    }
}

/// Proposes the configured limits and the format of the cluster if the shard's current values
/// differ.
pub async fn set_rules(node: &Node, group: &Group) -> Result<(), SetRulesError> {
    let mut rules = node.options().rules;
    let meta = node.meta().shard();
    let format = meta.meta(MetaState::format);
    // With the default number of shards, a cluster remembers as many ids as 16 shards would.
    if let Some(shards @ 1..SHARDS_DEFAULT) =
        meta.meta(|it| it.has_default_shards().then(|| it.shards()))
    {
        rules.dedup_ids_max = rules.dedup_ids_max.saturating_mul(SHARDS_DEFAULT / shards);
    }
    let mut commands = Vec::new();
    if group.shard().rules() != rules {
        tracing::info!(group = group.id(), ?rules, "setting the configured limits of a shard");
        commands.push(Command::SetRules(rules));
    }
    if group.shard().format() < format {
        commands.push(Command::RaiseFormat(RaiseFormat { to: format }));
    }
    if !commands.is_empty() {
        group.propose(commands)?.await?;
    }
    Ok(())
}
