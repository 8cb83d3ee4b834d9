//! Runs a replay: connects a device for every user, sends the conversations, waits for all
//! deliveries and receipts, and builds the report.
//!
//! ```text
//!   connect ─▶ conversations, users come and go ─▶ drain, all stay online ─▶ report
//!                └──────── abort: a device is refused, or nothing happens ─────▶┘
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use switchboard_device::{Device, DeviceOptions, Event};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::conversation::replay_conversation;
use super::corpus::Corpus;
use super::plan::{PlanOptions, PresencePlan, plan_conversations, plan_reads};
use super::record::ReplayRecord;
use super::report::ReplayReport;
use super::state::{Replay, ReplayUser};
use super::user::{follow_presence, run_application};
use crate::checker::{ExpectedMessage, body_hash};
use crate::limits::RECONNECT_BACKOFF;
use crate::options::{GatewayOptions, seconds};
use crate::progress::Progress;
use crate::{LoadError, LoginTokens};

/// How often progress is updated and the replay is checked for completion.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The bar that shows progress on a terminal.
const PROGRESS_TEMPLATE: &str = "{elapsed_precise} {wide_bar} {msg}";
/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(15);

/// How a corpus is replayed.
#[derive(Debug, Clone, Args)]
pub struct ReplayOptions {
    /// Where the devices connect.
    #[command(flatten)]
    pub gateways: GatewayOptions,
    /// The timing.
    #[command(flatten)]
    pub plan: PlanOptions,
    /// Maximum number of unacknowledged deliveries to each device; 0: the default of the gateway
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub window: u32,
    /// Fail if deliveries are still missing this long after the last message was sent, or if no
    /// message or receipt arrives for this long, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "90", value_parser = seconds)]
    pub drain_timeout: Duration,
    /// Fail if no message was repeated. Use this flag when processes are killed during the replay:
    /// without a repeat, no message was in flight when a process was killed
    #[arg(long)]
    pub require_repeats: bool,
    /// Show no progress
    #[arg(long, short)]
    pub quiet: bool,
}

/// Replays a corpus. Returns an error if a device cannot connect at the start. Later faults are
/// listed in the report instead.
pub fn run_replay<'a>(
    corpus: Corpus,
    options: &'a ReplayOptions,
    tokens: &'a LoginTokens,
) -> LocalBoxFuture<'a, Result<ReplayReport, LoadError>> {
    Box::pin(async move {
        let messages = corpus.messages() as u64;
        let mut progress = Progress::new(options.quiet, messages, PROGRESS_TEMPLATE, LINE_INTERVAL);
        let (replay, events) = start_devices(corpus, options, tokens)?;
        let mut applications = JoinSet::new();
        for (user, events) in events.into_iter().enumerate() {
            applications.spawn(run_application(Arc::clone(&replay), user, events));
        }
        wait_until_connected(&replay, options.drain_timeout).await?;
        replay.record().measure_offline_from(replay.now_us());
        let stay_online = CancellationToken::new();
        let mut presence = JoinSet::new();
        for user in 0..replay.users.len() {
            if let Some(plan) = PresencePlan::new(&options.plan, user as u64) {
                let replay = Arc::clone(&replay);
                presence.spawn(follow_presence(replay, user, plan, stay_online.clone()));
            }
        }
        let mut conversations = JoinSet::new();
        let mut first_message = 0;
        let timings = plan_conversations(&replay.corpus, &options.plan);
        for (conversation, timing) in timings.into_iter().enumerate() {
            let messages = timing.pauses.len();
            let replay = Arc::clone(&replay);
            conversations.spawn(replay_conversation(replay, conversation, first_message, timing));
            first_message += messages;
        }
        let end =
            wait_for_end(&replay, options, &mut progress, &mut conversations, &stay_online).await;
        let status = replay.status(0);
        progress.finish(status.counts.receipts_delivered, "", status);
        conversations.abort_all();
        stay_online.cancel();
        presence.abort_all();
        shut_down_devices(&replay).await;
        Ok(build_report(&replay, options, end))
    })
}

/// How a replay ended.
struct ReplayEnd {
    drained: bool,
    abort_reason: Option<String>,
    last_submitted_us: u64,
    ended_us: u64,
}

fn start_devices(
    corpus: Corpus,
    options: &ReplayOptions,
    tokens: &LoginTokens,
) -> Result<(Arc<Replay>, Vec<mpsc::Receiver<Event>>), LoadError> {
    let mut expected = Vec::with_capacity(corpus.messages());
    for conversation in &corpus.conversations {
        for (message, is_marked_as_read) in
            conversation.messages.iter().zip(plan_reads(conversation))
        {
            let body_hash = body_hash(message.text.as_bytes());
            expected.push(ExpectedMessage {
                from: message.from,
                to: message.to,
                body_hash,
                is_marked_as_read,
            });
        }
    }
    let user_names: Vec<Bytes> =
        corpus.users.iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect();
    let user_indices = user_names.iter().cloned().zip(0..).collect();
    let mut users = Vec::with_capacity(user_names.len());
    let mut receivers = Vec::with_capacity(user_names.len());
    for name in &user_names {
        let (device, events) = Device::start(DeviceOptions {
            token: tokens.token(name)?,
            window: options.window,
            manual_ack: true,
            backoff: RECONNECT_BACKOFF,
            ..DeviceOptions::new(name.clone(), 1, options.gateways.addresses.clone())
        });
        users.push(ReplayUser {
            device,
            is_present: watch::Sender::new(true),
            is_connected: watch::Sender::new(false),
        });
        receivers.push(events);
    }
    let replay = Replay {
        record: Mutex::new(ReplayRecord::new(user_names.len(), expected)),
        corpus,
        user_names,
        users,
        user_indices,
        started: Instant::now(),
        abort_reason: watch::Sender::new(None),
        last_connection_error: Mutex::new(String::new()),
    };
    Ok((Arc::new(replay), receivers))
}

/// Waits until every device has connected once.
async fn wait_until_connected(replay: &Replay, timeout: Duration) -> Result<(), LoadError> {
    let mut abort_reason = replay.abort_reason.subscribe();
    let all_connected = async {
        for user in &replay.users {
            // Fails only if the `ReplayUser` is dropped, which happens later.
            let _ = user.is_connected.subscribe().wait_for(|connected| *connected).await;
        }
    };
    tokio::select! {
        () = all_connected => Ok(()),
        _ = abort_reason.wait_for(Option::is_some) => {
            let reason = replay.abort_reason.borrow().clone();
            Err(LoadError::ReplayAborted(reason.unwrap_or_default()))
        }
        () = tokio::time::sleep(timeout) => Err(LoadError::DevicesMissing {
            connected: replay.record().users_online(),
            devices: replay.users.len(),
            last_error: replay.last_connection_error.lock().clone(),
        }),
    }
}

/// Waits until all conversations are sent and everything has arrived, or for a reason to abort.
async fn wait_for_end(
    replay: &Replay,
    options: &ReplayOptions,
    progress: &mut Progress,
    conversations: &mut JoinSet<()>,
    stay_online: &CancellationToken,
) -> ReplayEnd {
    let mut poll_timer = tokio::time::interval(POLL_INTERVAL);
    let mut abort_reason = replay.abort_reason.subscribe();
    let mut last_submitted_us = None;
    let mut last_change = (replay.status(0).counts, Instant::now());
    let (drained, abort_reason) = loop {
        tokio::select! {
            _ = poll_timer.tick() => {}
            _ = tokio::signal::ctrl_c() => break (false, Some("interrupted".to_owned())),
            _ = abort_reason.wait_for(Option::is_some) => {
                break (false, replay.abort_reason.borrow().clone());
            }
        }
        while let Some(ended) = conversations.try_join_next() {
            ended.expect("a conversation does not panic");
        }
        if conversations.is_empty() && last_submitted_us.is_none() {
            last_submitted_us = Some(replay.now_us());
            replay.record().measure_offline_to(replay.now_us());
            stay_online.cancel();
        }
        let draining_us =
            last_submitted_us.map_or(0, |since_us| replay.now_us().saturating_sub(since_us));
        let status = replay.status(draining_us);
        progress.update(status.counts.receipts_delivered, "", status);
        if status.counts != last_change.0 {
            last_change = (status.counts, Instant::now());
        }
        if last_submitted_us.is_some() && replay.record().checker().is_complete() {
            break (true, None);
        }
        if Duration::from_micros(draining_us) > options.drain_timeout {
            break (false, None);
        }
        let silence_max = options.drain_timeout.max(options.plan.longest_silence());
        if last_change.1.elapsed() > silence_max {
            break (false, Some(format!("no message or receipt for {silence_max:?}")));
        }
    };
    let ended_us = replay.now_us();
    let last_submitted_us = last_submitted_us.unwrap_or(ended_us);
    ReplayEnd { drained, abort_reason, last_submitted_us, ended_us }
}

async fn shut_down_devices(replay: &Arc<Replay>) {
    let mut shutdowns = JoinSet::new();
    for user in 0..replay.users.len() {
        let replay = Arc::clone(replay);
        shutdowns.spawn(async move {
            if let Some(user) = replay.users.get(user) {
                user.device.shutdown().await;
            }
        });
    }
    shutdowns.join_all().await;
}

fn build_report(replay: &Replay, options: &ReplayOptions, end: ReplayEnd) -> ReplayReport {
    let stats = replay.device_stats();
    let report = ReplayReport {
        repeats_dropped: stats.repeats_dropped,
        receipt_repeats: stats.receipt_repeats,
        duplicates_answered: stats.duplicates_answered,
        resends: stats.resends,
        reconnects: stats.connects,
        seconds: Duration::from_micros(end.ended_us).as_secs_f64(),
        drain_seconds: Duration::from_micros(end.ended_us - end.last_submitted_us).as_secs_f64(),
        users: replay.users.len() as u64,
        conversations: replay.corpus.conversations.len() as u64,
        seed: options.plan.seed,
        speedup: options.plan.speedup,
        drained: end.drained,
        failures: end.abort_reason.into_iter().collect(),
        ..ReplayReport::default()
    };
    let empty = ReplayRecord::new(0, Vec::new());
    let record = std::mem::replace(&mut *replay.record(), empty);
    record.finish(report, end.ended_us, options.require_repeats)
}
