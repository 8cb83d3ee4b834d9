//! Bounds of the fault campaign.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

/// Maximum length of a campaign, over all its seeds.
pub(super) const HOURS_MAX: f64 = 1_000.0;
/// Maximum length of one seed. Longer campaigns use more seeds, so a seed's record stays small.
pub(super) const SEED_LENGTH_MAX: Duration = Duration::from_secs(600);
/// Maximum number of seeds of a campaign.
pub(super) const SEEDS_MAX: u64 = 10_000;
/// Maximum number of seeds that run at the same time. Each needs up to nine loop devices.
pub(super) const PARALLEL_SEEDS_MAX: u64 = 32;
/// Maximum number of messages per second. A mailbox must not fill up while its user is offline.
pub(super) const RATE_MAX: u64 = 500;
/// Maximum number of rounds of a scenario.
pub(super) const ROUNDS_MAX: u64 = 100;
/// Rounds that a scenario of kills adds while none of its kills has hit a message in flight.
pub(super) const EXTRA_ROUNDS_MAX: usize = 3;
/// The numbers of shards that a seed can have.
pub(super) const SHARDS: RangeInclusive<u32> = 1..=64;
/// With fewer shards, a balanced cluster of five nodes may leave a node empty.
pub(super) const SPREAD_SHARDS_MIN: u32 = 4;
/// The number of shards of a scenario without `--short`.
pub(super) const SCENARIO_SHARDS: u32 = 16;
/// How long a seed may run beyond its length before the campaign ends it.
pub(super) const SEED_OVERTIME_MAX: Duration = Duration::from_secs(900);

/// How long a fault lasts: from about an election timeout to more than a gateway serves without
/// renewing its lease.
pub(super) const OUTAGE_MS: Range<u64> = 300..8_000;
/// How long a fault lasts that takes away the majority of the store.
pub(super) const MAJORITY_OUTAGE_MS: Range<u64> = 100..2_500;
/// About as long as the hand-over of one shard, so that kills hit each of its steps.
pub(super) const SPLIT_KILL_PAUSE_MS: Range<u64> = 0..300;
/// The operator tries to abort one in this many moves between cells.
pub(super) const ABORTED_MOVE_ONE_IN: u32 = 6;
/// Delay of each fault after the start of its episode.
pub(super) const FAULT_DELAY_MS: Range<u64> = 0..2_000;
/// Time without faults between two episodes.
pub(super) const CALM_MS: Range<u64> = 500..3_000;

/// How long a store is sick, and when another one restarts meanwhile.
pub(super) const SICKNESS_LENGTH: Duration = Duration::from_secs(14);
pub(super) const SICK_RESTART_AFTER: Duration = Duration::from_secs(3);
/// How long each write and sync takes meanwhile, on all stores.
pub(super) const USUAL_SYNC_MS: u64 = 2;
/// The longest time in which a ready store may leave a request without an answer.
pub(super) const SERVICE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A sickness must show in `cluster status` within this time.
pub(super) const ALARM_TIMEOUT: Duration = Duration::from_secs(30);
/// The keys that a probe writes, the pause between its requests, and the size of their values.
pub(super) const PROBE_KEYS: usize = 8;
pub(super) const PROBE_PAUSE: Duration = Duration::from_millis(50);
pub(super) const KEPT_VALUE_BYTES: usize = 8_000;

/// How long a store is lost.
pub(super) const LOSS_LENGTH: Duration = Duration::from_secs(12);
/// The longest wait of a message if a store is killed, and if it is frozen or cut off.
pub(super) const KILL_WAIT_MAX: Duration = Duration::from_secs(3);
pub(super) const SILENT_LOSS_WAIT_MAX: Duration = Duration::from_secs(6);

/// While a sound majority is connected, a send is accepted within this time.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// This long after an episode, directory, watches and webhook agree with who is connected.
pub const PRESENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// A poll of these views that takes longer counts as this, because the machine may have stalled.
pub(super) const PRESENCE_POLL_COUNTED_MAX: Duration = Duration::from_secs(1);
/// How often senders and visitors look at their timers.
pub(super) const SEND_TICK: Duration = Duration::from_millis(100);
/// The least time between two messages of a sender: usually, and while a fault is measured.
pub(super) const SEND_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MEASURED_SEND_INTERVAL: Duration = Duration::from_millis(150);
/// The visitors of each gateway, and how long one stays or stays away.
pub(super) const VISITORS_PER_GATEWAY: usize = 3;
pub(super) const VISIT_MS: Range<u64> = 1_000..8_000;
/// Frames, events or messages that wait at one connection of a sender or visitor.
pub(super) const LINK_QUEUE_MAX: usize = 64;
/// The pause before a sender or visitor repeats a login or a message that was refused.
pub(super) const LINK_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause before the gateway of one's own or the watch is started again.
pub(super) const OWN_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the system may take to become healthy, and an operator's step to succeed.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the traffic may take to complete after the last fault.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval at which a condition is checked while the campaign waits for it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A server exits at most 25 s after SIGTERM.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Guarantee 7: a connected device gets a message within this time.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Guarantee 4: how far log time may be ahead of the true time.
pub(super) const LOG_TIME_AHEAD_MS_MAX: u64 = 700;
/// Guarantee 2: how far log time may be behind the true time, while all clocks are right.
pub(super) const LOG_TIME_BEHIND_MS_MAX: u64 = 1_000;
/// Guarantee 11: how long nodes may take to apply the end of an incarnation.
pub(super) const HIDING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client that checks sessions waits for a login.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause between two checks of sessions.
pub(super) const SESSION_CHECK_PAUSE: Duration = Duration::from_secs(2);
/// Pause between two accidents of devices. Each leaves a few databases behind.
pub(super) const ACCIDENT_PAUSE: Duration = Duration::from_secs(3);
/// How many of the devices' last updates are printed when an accident fails its check.
pub(super) const ACCIDENT_UPDATES_MAX: usize = 100;
/// The longest ttl of the server on which messages expire.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(10);
/// How wrong the clock of a device is: by more than any message or key lives.
pub(super) const WRONG_CLOCK_DAYS: i64 = 400;

/// How long a login token is valid: short, so that devices have to renew their tokens.
pub(super) const TOKEN_LIFE: Duration = Duration::from_secs(90);
/// How long a user stays online, and offline.
pub(super) const ONLINE_MS: Range<u64> = 3_000..60_000;
pub(super) const OFFLINE_MS: Range<u64> = 300..8_000;
/// Maximum number of messages that a user writes to another one without a pause.
pub(super) const BURST_MAX: u32 = 5;
/// Length of a text. One message in `LONG_TEXT_ONE_IN` is long.
pub(super) const TEXT_BYTES: Range<usize> = 1..300;
pub(super) const LONG_TEXT_BYTES: Range<usize> = 4_000..30_000;
pub(super) const LONG_TEXT_ONE_IN: u32 = 50;

/// Clients that record a history, and the length of one history.
pub(super) const HISTORY_CLIENTS: u64 = 4;
pub(super) const HISTORY_LENGTH: Duration = Duration::from_secs(8);
/// A seed fails if more than one in this many of its histories cannot be checked.
pub(super) const UNCHECKED_HISTORY_ONE_IN: u64 = 10;

/// The shards of a side cluster, and how long a call to it may take with all its attempts.
pub(super) const SIDE_SHARDS: u32 = 4;
pub(super) const SIDE_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Within this time, a store has told all its peers that it has restarted.
pub(super) const DISK_REPORT_WAIT: Duration = Duration::from_secs(2);

/// How often a restored messenger sweeps its attachments, and a time in which it does so several times.
pub(super) const SWEEP_INTERVAL_MS: u64 = 100;
pub(super) const SWEEP_WAIT: Duration = Duration::from_millis(10 * SWEEP_INTERVAL_MS);

/// Messages per second of `shard-traffic`. Each of its 64 devices may send 100.
pub(super) const SHARD_TRAFFIC_RATE_MAX: i64 = 6_400;
/// How long `shard-traffic` waits for its last messages.
pub(super) const SHARD_TRAFFIC_DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Size of the disk of a store. It is a sparse file in memory. Side clusters share one, and each
/// restore there begins with two segments of the default size.
pub(super) const DISK_BYTES: u64 = 768 << 20;
/// Maximum number of findings that are kept for each seed, and the maximum length of each.
pub(super) const FINDINGS_MAX: usize = 20;
pub(super) const FINDING_CHARS_MAX: usize = 2_000;
/// Lines from the end of a server's log that an error quotes.
pub(super) const LOG_LINES_QUOTED: usize = 5;
/// Lines from the end of each log that a failed seed prints, and from the first panic on.
pub(super) const LOG_LINES_PRINTED: usize = 40;
/// Number of points in a plot of latencies.
pub(super) const LATENCY_POINTS_MAX: usize = 100;

const _: () = assert!(LOSS_LENGTH.as_millis() > SEND_TIMEOUT.as_millis());
const _: () = assert!(DISK_BYTES > switchboard_engine::internal::log::limits::RESERVE_BYTES);
