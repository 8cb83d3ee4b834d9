//! What the friends have felt, and what the accounts have achieved beside what their budgets allow.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum as _;
use serde::Serialize;
use switchboard_api::limits::BUDGET_REFILL_NS;
use switchboard_api::v1::Budget;
use switchboard_sdk::Client;

use super::AbuseOptions;
use super::accounts::{ACCEPTED, ActivityTotals};
use super::friends::{FRIEND_BODY_BYTES, FriendLatencies, FriendSummary};
use crate::usage::processes::usage;
use crate::{LoadError, ReportRows, RunReport, join_faults};

/// No receipt between the users of a run has a longer body.
const RECEIPT_BYTES_MAX: u64 = 64;

/// Sums over one replica of each shard. Receipts count as messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreContents {
    users: u64,
    messages: u64,
    message_bytes: u64,
}

impl StoreContents {
    pub(super) async fn read(store: &Client) -> Result<Self, LoadError> {
        let nodes = store.list_nodes().await?.into_iter().filter_map(|node| node.status);
        let mut shards: Vec<_> = nodes.flat_map(|status| status.shards).collect();
        shards.sort_by_key(|it| (it.shard, std::cmp::Reverse(it.applied_index)));
        shards.dedup_by_key(|it| it.shard);
        Ok(Self {
            users: shards.iter().map(|it| it.users).sum(),
            messages: shards.iter().map(|it| it.messages).sum(),
            message_bytes: shards.iter().map(|it| it.message_bytes).sum(),
        })
    }

    pub(super) fn growth_since(self, before: Self) -> Self {
        Self {
            users: self.users.saturating_sub(before.users),
            messages: self.messages.saturating_sub(before.messages),
            message_bytes: self.message_bytes.saturating_sub(before.message_bytes),
        }
    }
}

#[derive(Debug, Serialize)]
struct BoundedAmount {
    amount: u64,
    allowed: u64,
}

/// The result of [`run_abuse`](super::run_abuse). Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct AbuseReport {
    accounts: usize,
    seconds: f64,
    friends: FriendSummary,
    activities: ActivityTotals,
    /// By budget, for all accounts together.
    accepted: BTreeMap<String, BoundedAmount>,
    store_growth: BTreeMap<String, BoundedAmount>,
    generator_cpu_seconds: f64,
}

impl AbuseReport {
    /// `elapsed` lasts from the start of the loud phase to its last answer. A slow server gives that
    /// answer well after the end of the phase.
    pub(super) fn new(
        options: &AbuseOptions,
        elapsed: Duration,
        budgets: &BTreeMap<String, u64>,
        friends: FriendSummary,
        activities: ActivityTotals,
        growth: StoreContents,
    ) -> Self {
        let accounts = options.accounts;
        let name = |budget: Budget| budget.as_str_name().to_lowercase();
        // A budget is full at the start, and refills during the run.
        let fillings =
            accounts as f64 * (1.0 + elapsed.as_nanos() as f64 / BUDGET_REFILL_NS as f64);
        let allowed =
            |budget| budgets.get(&name(budget)).map_or(0, |it| (*it as f64 * fillings) as u64);
        let accepted = (0..).map_while(|index| Budget::try_from(index).ok()).map(|budget| {
            let amounts = activities.iter().filter_map(|(activity, outcomes)| {
                Some(outcomes.get(ACCEPTED)? * activity.amount(budget) as u64)
            });
            (name(budget), BoundedAmount { amount: amounts.sum(), allowed: allowed(budget) })
        });
        // A delivered message leaves a receipt in its place. A read receipt can create a user.
        let items = allowed(Budget::Messages) + allowed(Budget::ReadReceipts);
        let bytes = allowed(Budget::MessageBytes) + items * RECEIPT_BYTES_MAX;
        let users = allowed(Budget::NewRecipients) + allowed(Budget::ReadReceipts);
        let of_friends = friends.loud.messages as u64;
        let store_growth = [
            ("users", growth.users, users + accounts as u64),
            ("messages", growth.messages, items + of_friends),
            ("message_bytes", growth.message_bytes, bytes + of_friends * FRIEND_BODY_BYTES as u64),
        ];
        Self {
            accounts,
            seconds: options.loud.as_secs_f64(),
            accepted: accepted.collect(),
            store_growth: store_growth
                .map(|(name, amount, allowed)| (name.to_owned(), BoundedAmount { amount, allowed }))
                .into(),
            friends,
            activities,
            generator_cpu_seconds: usage(std::process::id()).map_or(0.0, |it| it.cpu.as_secs_f64()),
        }
    }
}

impl RunReport for AbuseReport {
    fn rows(&self) -> ReportRows {
        let FriendSummary { lost, refused, calm, loud, loud_minutes } = &self.friends;
        let mut rows = ReportRows::new();
        let mut add = |label: &str, value: String| rows.push((label.to_owned(), value));
        add("load", format!("{} accounts for {} s", self.accounts, self.seconds));
        add("friends: messages", (calm.messages + loud.messages).to_string());
        add("friends: lost", lost.to_string());
        add("friends: refused", format_counts(refused));
        add("calm, p50 / p99 ms", format_latencies(calm));
        add("loud, p50 / p99 ms", format_latencies(loud));
        for (minute, latencies) in (1..).zip(loud_minutes) {
            add(&format!("  minute {minute}"), format_latencies(latencies));
        }
        if calm.messages > 0 {
            let accepted = loud.accepted_ms.p99 / calm.accepted_ms.p99;
            let delivered = loud.delivered_ms.p99 / calm.delivered_ms.p99;
            add(
                "p99, loud to calm",
                format!("accepted {accepted:.2} ×, delivered {delivered:.2} ×"),
            );
        }
        for (activity, outcomes) in &self.activities {
            add(
                activity.to_possible_value().unwrap_or_default().get_name(),
                format_counts(outcomes),
            );
        }
        for (title, amounts) in [("accepted", &self.accepted), ("store growth", &self.store_growth)]
        {
            for (name, BoundedAmount { amount, allowed }) in amounts {
                add(&format!("{title}: {name}"), format!("{amount} of {allowed} allowed"));
            }
        }
        add("CPU of the generator", format!("{:.1} s", self.generator_cpu_seconds));
        rows
    }

    fn faults(&self) -> Option<String> {
        let amounts = self.accepted.values().chain(self.store_growth.values());
        join_faults([
            (self.friends.lost, "messages of friends were lost"),
            (
                self.friends.refused.values().sum::<u64>() as usize,
                "messages of friends were refused",
            ),
            (amounts.filter(|it| it.amount > it.allowed).count(), "amounts exceed their budgets"),
        ])
    }
}

fn format_counts(counts: &BTreeMap<&str, u64>) -> String {
    let counts: Vec<_> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    if counts.is_empty() { "0".to_owned() } else { counts.join(", ") }
}

fn format_latencies(FriendLatencies { accepted_ms, delivered_ms, .. }: &FriendLatencies) -> String {
    format!(
        "accepted {:.2} / {:.2}, delivered {:.2} / {:.2}",
        accepted_ms.p50, accepted_ms.p99, delivered_ms.p50, delivered_ms.p99
    )
}
