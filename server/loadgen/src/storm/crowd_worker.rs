//! A worker process. It runs devices with the device library, which reconnects them automatically.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use switchboard_device::{Device, DeviceOptions, Event, GatewayAddress};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::load::SourceAddresses;
use crate::load::users::prefixed_user;
use crate::worker::{print_report, stdin_lines, unix_time};
use crate::{LoadError, LoginTokens};

/// Workers run with a lower priority than servers, because in a real system devices run on other
/// machines.
const WORKER_NICENESS: i32 = 15;
/// Maximum number of concurrent initial logins.
const LOGINS_MAX: usize = 256;
/// Attempts to connect that begin in one turn of a worker's run queue.
const ATTEMPTS_PER_TURN: usize = 16;
/// Includes the wait for a turn, after which a device must not back off as if a gateway had failed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Number of message ids that a device remembers to detect duplicates. In a storm, a device gets
/// far fewer messages.
const SEEN_MAX: usize = 4_096;

/// Devices of a storm.
#[derive(Debug, Clone)]
pub struct CrowdOptions {
    /// Each device begins with a random gateway of this list and tries them in turn.
    pub gateways: Vec<GatewayAddress>,
    /// The names of users begin with this text.
    pub user_prefix: String,
    /// The number of the first device.
    pub first_device: usize,
    /// The number of devices.
    pub devices: usize,
}

/// What a worker reports to its parent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CrowdReport {
    /// Devices that are connected.
    pub(super) online: usize,
    /// Devices that have connected again since the kill.
    pub(super) reconnected: usize,
    /// Messages received.
    pub(super) received: usize,
    /// Whether the worker has received the announcement of the kill.
    pub(super) is_prepared: bool,
    /// Set only in the worker's final report.
    pub(super) results: Option<CrowdResults>,
}

/// The results of a worker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct CrowdResults {
    /// The time at which each device connected again.
    pub(super) reconnected_unix_ms: Vec<u64>,
    /// The numbers of the messages received.
    pub(super) received: Vec<u64>,
    /// Repeated deliveries that the device library dropped.
    pub(super) repeats_dropped: u64,
    /// Failed attempts to reconnect, by reason.
    pub(super) refusals: BTreeMap<String, u64>,
}

/// Counters shared by all devices of a worker.
#[derive(Debug, Default)]
struct CrowdCounters {
    online: AtomicUsize,
    reconnected: AtomicUsize,
    /// Zero until the kill is announced.
    kill_unix_ms: AtomicU64,
    /// Locked to add one value, or to take all.
    results: Mutex<CrowdResults>,
}

/// Runs devices and reports on them until standard input ends. A line of input announces the kill.
pub fn run_worker(
    options: CrowdOptions,
    tokens: LoginTokens,
) -> LocalBoxFuture<'static, Result<(), LoadError>> {
    // On Linux, each thread has its own priority. So the devices run on one thread, which lowers it.
    let worker = tokio::task::spawn_blocking(|| {
        // That needs no privilege. If it fails nevertheless, the run is still valid.
        let _ = rustix::process::nice(WORKER_NICENESS);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // The devices end with the process, which is quicker than dropping them.
        let runtime = std::mem::ManuallyDrop::new(runtime.map_err(LoadError::Report)?);
        runtime.block_on(run_devices(options, tokens))
    });
    Box::pin(async { worker.await.unwrap_or_else(|error| Err(LoadError::Report(error.into()))) })
}

async fn run_devices(options: CrowdOptions, tokens: LoginTokens) -> Result<(), LoadError> {
    let tokens = tokens.tokens(&options.user_prefix, options.first_device, options.devices)?;
    let state = Arc::new(CrowdCounters::default());
    let devices: Arc<Mutex<Vec<Device>>> = Arc::default();
    tokio::spawn(start_devices(options, tokens, state.clone(), devices.clone()));
    let mut input = stdin_lines();
    let mut report_timer = tokio::time::interval(REPORT_INTERVAL);
    loop {
        tokio::select! {
            line = input.recv() => match line {
                Some(line) => {
                    let kill_unix_ms = line.trim().parse().unwrap_or(0);
                    state.kill_unix_ms.store(kill_unix_ms, Ordering::Relaxed);
                    print_report(&state.build_report(None))?;
                }
                None => break,
            },
            _ = report_timer.tick() => print_report(&state.build_report(None))?,
        }
    }
    let mut results = std::mem::take(&mut *state.results.lock());
    results.repeats_dropped =
        devices.lock().iter().map(|device| device.stats().repeats_dropped).sum();
    print_report(&state.build_report(Some(results)))
}

impl CrowdCounters {
    fn build_report(&self, results: Option<CrowdResults>) -> CrowdReport {
        CrowdReport {
            online: self.online.load(Ordering::Relaxed),
            reconnected: self.reconnected.load(Ordering::Relaxed),
            received: self.results.lock().received.len(),
            is_prepared: self.has_kill_been_announced(),
            results,
        }
    }

    fn has_kill_been_announced(&self) -> bool {
        self.kill_unix_ms.load(Ordering::Relaxed) > 0
    }
}

/// Starts all devices, each with its token, [`LOGINS_MAX`] at a time.
async fn start_devices(
    options: CrowdOptions,
    tokens: Vec<String>,
    state: Arc<CrowdCounters>,
    devices: Arc<Mutex<Vec<Device>>>,
) {
    let permits = Arc::new(Semaphore::new(LOGINS_MAX));
    let turns = Arc::new(Semaphore::new(ATTEMPTS_PER_TURN));
    let sources = SourceAddresses::for_gateways(&options.gateways);
    for (number, token) in (options.first_device..).zip(tokens) {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let user = prefixed_user(&options.user_prefix, number);
        let device_options = DeviceOptions {
            seen_max: SEEN_MAX,
            connect_timeout: CONNECT_TIMEOUT,
            local_address: sources.for_device(number),
            ..DeviceOptions::new(user, 1, options.gateways.clone())
        };
        let turns = turns.clone();
        let take_token = move || wait_for_turn(turns.clone(), token.clone());
        let (device, events) = Device::start_with_tokens(device_options, take_token);
        devices.lock().push(device);
        tokio::spawn(record_events(events, permit, state.clone()));
    }
}

/// Returns the token when the device may begin an attempt to connect.
///
/// A real device has its own processor, and sends its Hello as soon as it is connected. If all devices
/// of a worker began at once, each would connect, and then wait for seconds behind the others. A turn
/// does not wait for the gateway, so any number of logins may be in flight.
async fn wait_for_turn(turns: Arc<Semaphore>, token: String) -> Result<String, Infallible> {
    let _turn = turns.acquire().await;
    tokio::task::yield_now().await;
    Ok(token)
}

/// Records the events of one device. Releases the login permit once the device has logged in.
async fn record_events(
    mut events: mpsc::Receiver<Event>,
    permit: OwnedSemaphorePermit,
    state: Arc<CrowdCounters>,
) {
    let mut login_permit = Some(permit);
    let mut is_online = false;
    let mut has_reconnected = false;
    while let Some(event) = events.recv().await {
        let is_kill_announced = state.has_kill_been_announced();
        match event {
            Event::Online { .. } => {
                login_permit = None;
                is_online = true;
                state.online.fetch_add(1, Ordering::Relaxed);
                if is_kill_announced && !has_reconnected {
                    has_reconnected = true;
                    state.reconnected.fetch_add(1, Ordering::Relaxed);
                    state.results.lock().reconnected_unix_ms.push(unix_time().as_millis() as u64);
                }
            }
            Event::Offline { reason, code, .. } => {
                if std::mem::take(&mut is_online) {
                    state.online.fetch_sub(1, Ordering::Relaxed);
                } else if is_kill_announced {
                    let reason = code.map_or(reason, |code| code.as_str_name().to_owned());
                    let reason = strip_address(&reason).to_owned();
                    *state.results.lock().refusals.entry(reason).or_default() += 1;
                }
            }
            Event::Message(message) => {
                let [.., a, b, c, d, e, f, g, h] = message.message_id;
                let number = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
                state.results.lock().received.push(number);
            }
            _ => {}
        }
    }
    drop(login_permit);
}

/// Strips the leading address from a failure reason, so that the same failure at different gateways
/// is counted together.
fn strip_address(reason: &str) -> &str {
    reason.split_once(": ").map_or(reason, |(_, rest)| rest)
}
