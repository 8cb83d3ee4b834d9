//! The task that tells the store what users have spent, and forgets the accounts of idle users.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures::future::join_all;
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{ItemStatus, charge_request::Item},
};
use switchboard_process::tasks::spawn;
use switchboard_sdk::Client;
use tokio::time::sleep;
use tracing::debug;

use super::UserLimits;
use crate::{
    clock::now,
    limits::{ACCOUNT_STRIPES, CHARGE_INTERVAL},
    metrics::GatewayMetrics,
};

/// A round of charges runs in steps. A step ends after the stripe in which it reaches this many
/// charges.
const CHARGES_PER_STEP: usize = 48;

/// The shortest time between two batches of charges.
const URGENT_CHARGE_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of recipients in one batch of charges.
const CHARGE_BATCH_RECIPIENTS_MAX: usize = 8_192;

/// Visits all accounts once in each `CHARGE_INTERVAL`. A round is spread over its interval in small
/// steps, because messages wait while the store applies a batch of charges.
pub(crate) async fn run(limits: Arc<UserLimits>, client: Client) {
    let charge = |items: Vec<Item>| {
        // A user has at most one charge in flight, which bounds these tasks.
        if !items.is_empty() {
            spawn(send(limits.clone(), client.clone(), items));
        }
    };
    let steps = async {
        let mut round = ChargeRound::default();
        loop {
            let (items, stripes) = limits.continue_round(&mut round, CHARGES_PER_STEP, now());
            charge(items);
            sleep(CHARGE_INTERVAL * stripes / ACCOUNT_STRIPES as u32).await;
        }
    };
    let urgent = async {
        loop {
            limits.urgent_added.notified().await;
            charge(limits.begin_urgent_charges());
            sleep(URGENT_CHARGE_INTERVAL).await;
        }
    };
    tokio::select! {
        () = steps => {}
        () = urgent => {}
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
        // If the call fails, each gateway limits users by itself.
        let mut results = client.charge(batch.clone()).await.unwrap_or_default().into_iter();
        for Item { user, recipients, .. } in batch {
            let result = results.next();
            let now = now();
            limits.with_account(&user, now, |account| match result {
                Some(budgets) if budgets.status() == ItemStatus::Ok => {
                    account.end_charge(Vec::new());
                    account.replace_debts(&budgets, &limits.prices, now);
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

/// What a round has found so far.
#[derive(Default)]
struct ChargeRound {
    next_stripe: usize,
    limited_users: u32,
    heavy_users: u32,
}

impl UserLimits {
    /// Visits all accounts at once, and returns their charges.
    pub(super) fn begin_round(&self, now: Instant) -> Vec<Item> {
        self.continue_round(&mut ChargeRound::default(), usize::MAX, now).0
    }

    /// Visits stripes until there are `items_min` charges or the round ends. Returns the charges, and
    /// the number of stripes.
    fn continue_round(
        &self,
        round: &mut ChargeRound,
        items_min: usize,
        now: Instant,
    ) -> (Vec<Item>, u32) {
        let mut items = Vec::new();
        let first = round.next_stripe;
        while items.len() < items_min
            && let Some(stripe) = self.stripes.get(round.next_stripe)
        {
            round.next_stripe += 1;
            stripe.lock().retain(|user, account| {
                if let Some(limit) = account.limited_by.take() {
                    round.limited_users += 1;
                    debug!(user = %user.escape_ascii(), limit, "user is held back");
                }
                round.heavy_users += u32::from(account.workload.shares_rate(now));
                items.extend(account.begin_charge(user, &self.prices));
                !account.can_be_forgotten(now)
            });
        }
        let stripes = (round.next_stripe - first) as u32;
        if round.next_stripe == ACCOUNT_STRIPES {
            let ended = std::mem::take(round);
            self.login_counters.iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
            self.fair_share.begin_round(ended.heavy_users);
            GatewayMetrics::report_limited_users(ended.limited_users);
        }
        (items, stripes)
    }

    fn begin_urgent_charges(&self) -> Vec<Item> {
        let users = std::mem::take(&mut *self.urgent.lock());
        let begin =
            |user: &[u8]| self.stripe(user).lock().get_mut(user)?.begin_charge(user, &self.prices);
        users.iter().filter_map(|user| begin(user)).collect()
    }
}
