//! The task that tells the store what users have spent, and forgets the accounts of idle users.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use futures::future::join_all;
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{ItemStatus, charge_request::Item},
};
use switchboard_process::tasks::spawn;
use switchboard_sdk::Client;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::debug;

use super::UserLimits;
use crate::{
    clock::now,
    limits::{CHARGE_BATCH_RECIPIENTS_MAX, CHARGE_INTERVAL, URGENT_CHARGE_INTERVAL},
    metrics::GatewayMetrics,
};

pub(crate) async fn run(limits: Arc<UserLimits>, client: Client) {
    let mut rounds = interval(CHARGE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let items = tokio::select! {
            _ = rounds.tick() => limits.begin_round(now()),
            () = limits.urgent_added.notified() => limits.begin_urgent_charges(),
        };
        if !items.is_empty() {
            // A user has at most one charge in flight, which bounds these tasks.
            spawn(send(limits.clone(), client.clone(), items));
            sleep(URGENT_CHARGE_INTERVAL).await;
        }
    }
}

/// Sends the remaining charges at shutdown.
pub(crate) async fn finish(limits: Arc<UserLimits>, client: Client) {
    let items = limits.begin_round(now());
    send(limits, client, items).await;
}

async fn send(limits: Arc<UserLimits>, client: Client, items: Vec<Item>) {
    let lanes = client.by_lane(items, |item| &item.user);
    join_all(lanes.into_values().map(|items| send_in_lane(&limits, &client, items))).await;
}

async fn send_in_lane(limits: &UserLimits, client: &Client, mut items: Vec<Item>) {
    while !items.is_empty() {
        let mut recipients = 0;
        let fitting = items.iter().rev().take(ITEMS_PER_BATCH_MAX).take_while(|item| {
            recipients += item.recipients.len();
            recipients <= CHARGE_BATCH_RECIPIENTS_MAX
        });
        let batch = items.split_off(items.len() - fitting.count());
        // A store before format 5 rejects the call. Each gateway then limits users by itself.
        let mut results = client.charge(batch.clone()).await.unwrap_or_default().into_iter();
        for Item { user, recipients, .. } in batch {
            let (result, now) = (results.next(), now());
            limits.with_account(&user, now, |account| match result {
                Some(budgets) if budgets.status() == ItemStatus::Ok => {
                    account.end_charge(Vec::new());
                    account.update(&budgets, &limits.prices, now);
                    if std::mem::take(&mut account.is_urgent) {
                        limits.mark_urgent(&user, account);
                    }
                }
                Some(_) => account.end_charge(recipients),
                None => account.end_charge(Vec::new()),
            });
        }
    }
}

impl UserLimits {
    pub(super) fn begin_round(&self, now: Instant) -> Vec<Item> {
        self.login_counters.iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
        let (mut items, mut limited_users, mut heavy_users) = (Vec::new(), 0, 0);
        for stripe in &self.stripes {
            stripe.lock().retain(|user, account| {
                if let Some(limit) = account.limited_by.take() {
                    limited_users += 1;
                    debug!(user = %user.escape_ascii(), limit, "user is held back");
                }
                heavy_users += u32::from(account.workload.shares_rate(now));
                items.extend(account.begin_charge(user, &self.prices));
                !account.can_be_forgotten(now)
            });
        }
        self.fair_share.begin_round(heavy_users);
        GatewayMetrics::report_limited_users(limited_users);
        items
    }

    fn begin_urgent_charges(&self) -> Vec<Item> {
        let users = std::mem::take(&mut *self.urgent.lock());
        let begin =
            |user: &[u8]| self.stripe(user).lock().get_mut(user)?.begin_charge(user, &self.prices);
        users.iter().filter_map(|user| begin(user)).collect()
    }
}
