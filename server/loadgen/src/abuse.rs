//! Tests the limits of a user: accounts use the protocol as hard as they can, while the friends of
//! their victims keep writing.
//!
//! ```text
//!  victims greet friends │ calm phase │ loud phase │ offline victims fetch
//!  friends               ├─────────────────────────┤
//!  accounts                           ├────────────┤
//! ```

mod accounts;
mod activity;
mod friends;

use std::{
    collections::BTreeMap,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use clap::{Args, ValueEnum as _};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use switchboard_api::{
    device::v1::{ClientFrame, Hello, client_frame, server_frame},
    frame,
    limits::BUDGET_REFILL_NS,
    v1::Budget,
};
use switchboard_sdk::Client;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::sleep_until,
};

use self::{
    accounts::{ACCEPTED, ActivityTotals},
    activity::AbuseActivity,
    friends::{FRIEND_BODY_BYTES, FriendLatencies, FriendSummary, Friends},
};
use crate::{
    LoadError, LoginTokens, ReportRows, RunReport, join_faults,
    limits::ABUSE_DRAIN_TIMEOUT,
    load::{
        device::{MessageId, READ_BYTES, next_frame},
        users::random_id_prefix,
    },
    options::{GatewayOptions, number, seconds},
    usage::processes::usage,
};

/// Maximum number of loud accounts, and of victims. An account has 16 connections.
const ABUSE_USERS_MAX: usize = 1_000;
/// No receipt between the users of a run has a longer body.
const RECEIPT_BYTES_MAX: u64 = 64;

/// Options of the test of a user's limits.
#[derive(Debug, Clone, Args)]
pub struct AbuseOptions {
    #[command(flatten)]
    gateways: GatewayOptions,
    /// Number of loud accounts
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = number(1, ABUSE_USERS_MAX))]
    accounts: usize,
    /// Number of victims, each with one friend
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = number(2, ABUSE_USERS_MAX))]
    victims: usize,
    /// Messages per second between all friends and victims together
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = number(1_u32, 10_000))]
    rate: u32,
    /// Length of the calm phase, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "10", value_parser = seconds)]
    calm: Duration,
    /// Length of the loud phase, in seconds or with a unit
    #[arg(long = "seconds", value_name = "TIME", default_value = "30", value_parser = seconds)]
    loud: Duration,
    /// What the accounts do [default: everything]
    #[arg(long, value_name = "A[,A]", value_delimiter = ',')]
    only: Vec<AbuseActivity>,
}

/// Runs both phases. `budgets` has the hourly amounts of the gateways, by the names of the settings.
pub fn run_abuse<'a>(
    options: &'a AbuseOptions,
    tokens: LoginTokens,
    store: &'a Client,
    budgets: &'a BTreeMap<String, u64>,
) -> LocalBoxFuture<'a, Result<AbuseReport, LoadError>> {
    Box::pin(async move {
        let population = Arc::new(Population {
            gateways: options.gateways.tcp_addresses()?,
            tokens,
            run_id: random_id_prefix(),
            accounts: options.accounts,
            victims: options.victims,
            ttl: options.calm + options.loud + 2 * ABUSE_DRAIN_TIMEOUT,
        });
        let mut activities = AbuseActivity::value_variants().to_vec();
        activities.retain(|it| options.only.is_empty() || options.only.contains(it));
        let friends = Friends::connect(population.clone()).await?;
        let loud_at = Instant::now() + options.calm;
        let end = loud_at + options.loud;
        let loud_phase = async {
            sleep_until(loud_at.into()).await;
            let before = StoreContents::read(store).await?;
            let totals = accounts::run(population, activities, end).await?;
            let elapsed = loud_at.elapsed();
            let growth = StoreContents::read(store).await?.growth_since(before);
            Ok::<_, LoadError>((totals, growth, elapsed))
        };
        let (loud_result, ()) = tokio::join!(loud_phase, friends.converse(options.rate, end));
        let (totals, growth, elapsed) = loud_result?;
        let friends = friends.finish(loud_at).await?;
        Ok(AbuseReport::new(options, elapsed, budgets, friends, totals, growth))
    })
}

/// The users of a run. Their names are new in each run, so their budgets are full.
struct Population {
    gateways: Vec<String>,
    tokens: LoginTokens,
    run_id: u64,
    accounts: usize,
    victims: usize,
    /// Of all messages. None expires during the run.
    ttl: Duration,
}

impl Population {
    fn account(&self, number: usize) -> Bytes {
        format!("loud-{:08x}-{number}", self.run_id as u32).into()
    }

    fn victim(&self, number: usize) -> Bytes {
        format!("victim-{:08x}-{}", self.run_id as u32, number % self.victims).into()
    }

    fn friend(&self, number: usize) -> Bytes {
        format!("friend-{:08x}-{number}", self.run_id as u32).into()
    }

    fn gateway(&self, number: usize) -> &str {
        &self.gateways[number % self.gateways.len()]
    }

    fn hello(&self, user: Bytes, device: u32) -> Result<Hello, LoadError> {
        Ok(Hello { token: self.tokens.token(&user)?, user, device, ..Hello::default() })
    }

    fn login_error(&self, device: usize, source: io::Error) -> LoadError {
        LoadError::Login { device, gateway: self.gateway(device).to_owned(), source }
    }
}

/// The number stands first, because an id that ends in zeros is always traced.
fn join_id(number: u64, series: u64) -> MessageId {
    (u128::from(number) << 64 | u128::from(series)).to_be_bytes()
}

/// Returns the number and the series.
fn split_id(id: &[u8]) -> Option<(u64, u64)> {
    let id = u128::from_be_bytes(id.try_into().ok()?);
    Some(((id >> 64) as u64, id as u64))
}

/// A connection that writes any frame, and does nothing by itself.
struct FrameConnection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl FrameConnection {
    async fn open(address: &str, hello: Hello) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self { stream, input: BytesMut::new(), output: BytesMut::new() };
        connection.queue(client_frame::Frame::Hello(hello))?;
        Ok(connection)
    }

    fn queue(&mut self, frame: client_frame::Frame) -> io::Result<()> {
        frame::encode(&ClientFrame { frame: Some(frame) }, &mut self.output)
            .map_err(io::Error::other)
    }

    /// Writes the queued frames while it waits.
    async fn receive(&mut self) -> io::Result<server_frame::Frame> {
        loop {
            if let Some(frame) = next_frame(&mut self.input)? {
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            let (mut reader, mut writer) = self.stream.split();
            let bytes = tokio::select! {
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => written?,
                read = reader.read_buf(&mut self.input) => read?,
            };
            if bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Sums over one replica of each shard. Receipts count as messages.
#[derive(Debug, Clone, Copy)]
struct StoreContents {
    users: u64,
    messages: u64,
    message_bytes: u64,
}

impl StoreContents {
    async fn read(store: &Client) -> Result<Self, LoadError> {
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

    fn growth_since(self, before: Self) -> Self {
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

/// The result of [`run_abuse`]. Field names are JSON keys.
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
    fn new(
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
