//! A reconnect storm: gateways are killed, and all their devices reconnect at the same time. These
//! devices are the *crowd*. *Bystanders* are devices on a gateway that is not killed.
//!
//! ```text
//!                      ┌─ gateways to kill ════════╗  killed together
//!   switchboard ──────▶├─ spare gateways  ═════════╬══ crowd: devices in worker processes
//!   bench storm        └─ gateway of bystanders    ╝
//!     │  └─ workers report reconnects, and at the end which messages arrived
//!     └──── bystanders: look-ups, messages to each other and to the crowd, at fixed rates
//! ```
//! Each device's address list alternates between gateways that will be killed and spare
//! gateways, as if a name server still listed dead gateways. The spare gateways start only after
//! the whole crowd has connected, so that the kill disconnects every device in the crowd.

mod bystanders;
mod crowd;
mod crowd_worker;
mod report;

use std::{
    collections::HashSet,
    convert::Infallible,
    io,
    net::SocketAddr,
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use bystanders::{BystanderCall, Bystanders, PeriodicCalls};
use clap::Args;
use crowd::{Crowd, CrowdStatus};
use futures::future::LocalBoxFuture;
use report::{LatencyComparison, StaleSessionSample};
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{Read, SessionInfo, register_request::Kind},
};
use switchboard_sdk::Client;
use tokio::time::sleep;

use crate::{
    LoadError, LoginTokens,
    limits::{STORM_DEVICES_MAX, STORM_GATEWAYS_MAX},
    load::users::prefixed_user,
    options::{number, seconds},
    process::{StartupError, SwitchboardProcess, free_addresses},
    progress::Progress,
    worker::unix_time,
};

pub use crowd_worker::{CrowdOptions, run_worker};
pub use report::StormReport;

/// How long accepted messages may take to arrive once all devices have reconnected.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between look-ups that sample the crowd's sessions.
const SESSION_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of devices looked up in each sample.
const SESSION_SAMPLE_DEVICES: usize = 256;
/// Interval between lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a gateway may take until it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// An address with a port chosen by the system.
const ANY_PORT: &str = "127.0.0.1:0";

/// Size and timing of a storm.
#[derive(Debug, Clone, Args)]
pub struct StormOptions {
    /// Number of devices whose gateways are killed
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = number(1, STORM_DEVICES_MAX))]
    pub devices: usize,
    /// Number of gateways that are killed; the same number of new gateways takes over
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = number(1, STORM_GATEWAYS_MAX))]
    pub gateways: usize,
    /// How long to measure unaffected devices before the kill, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "5", value_parser = seconds)]
    pub calm: Duration,
    /// How long devices may take to reconnect, in seconds or with a unit
    #[arg(long = "within", value_name = "TIME", default_value = "120", value_parser = seconds)]
    pub reconnect_timeout: Duration,
    /// Look-ups per second by unaffected devices
    #[arg(long = "lookups", value_name = "N", default_value = "200")]
    #[arg(value_parser = number(1.0, 1e5))]
    pub lookups_per_second: f64,
    /// Messages per second between unaffected devices; the same number is sent to affected devices
    #[arg(long = "messages", value_name = "N", default_value = "100")]
    #[arg(value_parser = number(1.0, 1e5))]
    pub messages_per_second: f64,
    /// Show no progress
    #[arg(long, short)]
    pub quiet: bool,
}

/// Runs a storm. `gateway_arguments` tell a gateway how to reach the store. `worker_arguments`
/// returns the command-line arguments that make a child process call [`run_worker`].
pub fn run_storm<'a>(
    options: &'a StormOptions,
    tokens: &'a LoginTokens,
    store: Client,
    gateway_arguments: &'a [String],
    worker_arguments: &'a dyn Fn(&CrowdOptions) -> Vec<String>,
) -> LocalBoxFuture<'a, Result<StormReport, LoadError>> {
    Box::pin(async move {
        let mut storm =
            Storm::prepare(options, tokens, store, gateway_arguments, worker_arguments).await?;
        let calls = BackgroundCalls {
            lookups: storm
                .bystanders
                .start_calls(BystanderCall::Lookup, options.lookups_per_second),
            messages: storm
                .bystanders
                .start_calls(BystanderCall::Message, options.messages_per_second),
            to_crowd: storm
                .bystanders
                .start_calls(BystanderCall::MessageToCrowd, options.messages_per_second),
        };
        storm.print_progress(&format!("measuring unaffected devices for {:?}", options.calm));
        sleep(options.calm).await;
        let reconnection = storm.kill_gateways().await?;
        storm.finish(calls, reconnection).await
    })
}

/// A storm that is set up and ready for the kill.
struct Storm<'a> {
    options: &'a StormOptions,
    store: Client,
    user_prefix: String,
    gateways_to_kill: Vec<StormGateway>,
    killed_gateways: KilledGateways,
    /// Stored until the end of the storm, because dropping a gateway kills it.
    _surviving: Vec<StormGateway>,
    bystanders: Arc<Bystanders>,
    crowd: Crowd,
    logins_per_second: f64,
}

/// The calls of bystanders during the storm.
struct BackgroundCalls {
    lookups: PeriodicCalls,
    messages: PeriodicCalls,
    to_crowd: PeriodicCalls,
}

/// What happened between the kill and the last reconnect.
struct Reconnection {
    killed: Instant,
    killed_unix_ms: u64,
    completed: Instant,
    session_samples: Vec<StaleSessionSample>,
}

impl<'a> Storm<'a> {
    async fn prepare(
        options: &'a StormOptions,
        tokens: &LoginTokens,
        store: Client,
        gateway_arguments: &[String],
        worker_arguments: impl Fn(&CrowdOptions) -> Vec<String>,
    ) -> Result<Storm<'a>, LoadError> {
        let user_prefix = format!("storm-{:08x}", rand::random::<u32>());
        let addresses = free_addresses(2 * options.gateways + 1).map_err(LoadError::Ports)?;
        let bystander_address = addresses[0];
        let rest = &addresses[1..];
        let (addresses_to_kill, spare_addresses) = rest.split_at(options.gateways);
        let start = async |kind: &str, addresses: &[SocketAddr]| {
            let mut gateways = Vec::new();
            for (number, address) in addresses.iter().enumerate() {
                let name = format!("{user_prefix}-{kind}-{number}");
                gateways.push(StormGateway::start(gateway_arguments, name, *address).await?);
            }
            Ok::<_, LoadError>(gateways)
        };
        if !options.quiet {
            eprintln!("starting {} gateways", addresses.len());
        }
        let mut surviving = start("calm", &[bystander_address]).await?;
        let gateways_to_kill = start("doomed", addresses_to_kill).await?;
        let bystander_text = bystander_address.to_string();
        let bystanders = Bystanders::connect(
            store.clone(),
            &bystander_text,
            tokens,
            (user_prefix.clone(), options.devices),
        );
        let bystanders = Arc::new(bystanders.await?);
        let alternating = addresses_to_kill.iter().zip(spare_addresses);
        let crowd_options = CrowdOptions {
            gateways: alternating
                .flat_map(|(to_kill, spare)| [to_kill, spare])
                .map(|address| switchboard_device::GatewayAddress::Tcp(address.to_string()))
                .collect(),
            user_prefix: user_prefix.clone(),
            first_device: 0,
            devices: options.devices,
        };
        let started = Instant::now();
        let crowd = Crowd::start(&crowd_options, tokens, worker_arguments)?;
        let mut progress = Progress::lines(options.quiet, PROGRESS_INTERVAL);
        let on_poll = |status: CrowdStatus| {
            let online = status.online;
            let devices = options.devices;
            progress.update(0, "", format_args!("{online} of {devices} devices connected"));
        };
        crowd.wait_until_connected(options.devices, on_poll).await?;
        let logins_per_second = options.devices as f64 / started.elapsed().as_secs_f64();
        surviving.extend(start("spare", spare_addresses).await?);
        let names: HashSet<&str> = gateways_to_kill.iter().map(StormGateway::name).collect();
        let killed_gateways = KilledGateways::find(&store, &names).await?;
        Ok(Storm {
            options,
            store,
            user_prefix,
            gateways_to_kill,
            killed_gateways,
            _surviving: surviving,
            bystanders,
            crowd,
            logins_per_second,
        })
    }

    /// Kills the gateways. Waits until all devices have reconnected and look-ups return no killed
    /// gateway, or until the timeout.
    async fn kill_gateways(&mut self) -> Result<Reconnection, LoadError> {
        self.crowd.announce_kill(unix_time().as_millis() as u64).await?;
        let killed = Instant::now();
        let killed_unix_ms = unix_time().as_millis() as u64;
        self.gateways_to_kill.iter_mut().for_each(StormGateway::kill);
        self.print_progress("gateways killed");
        let StormOptions { devices, reconnect_timeout, quiet, .. } = *self.options;
        let mut progress = Progress::lines(quiet, PROGRESS_INTERVAL);
        let on_poll = |status: CrowdStatus| {
            let seconds = killed.elapsed().as_secs_f64();
            let reconnected = status.reconnected;
            let line = format_args!("{reconnected} of {devices} devices reconnected");
            progress.update(0, format_args!("{seconds:.1} s: "), line);
        };
        let all_reconnected = |status: CrowdStatus| status.reconnected >= devices;
        let mut session_samples = Vec::new();
        tokio::select! {
            waited = self.crowd.wait_until(reconnect_timeout, all_reconnected, on_poll) => {
                waited?;
            }
            never = self.sample_sessions(killed, &mut session_samples) => match never {},
        }
        let completed = Instant::now();
        // Sessions on the killed gateways disappear when the leases of these gateways end.
        while session_samples.last().is_none_or(|sample| sample.ghosts > 0)
            && killed.elapsed() < reconnect_timeout
        {
            self.sample_sessions_once(killed, &mut session_samples).await;
            sleep(SESSION_SAMPLE_INTERVAL).await;
        }
        Ok(Reconnection { killed, killed_unix_ms, completed, session_samples })
    }

    async fn sample_sessions(
        &self,
        killed: Instant,
        samples: &mut Vec<StaleSessionSample>,
    ) -> Infallible {
        loop {
            self.sample_sessions_once(killed, samples).await;
            sleep(SESSION_SAMPLE_INTERVAL).await;
        }
    }

    async fn sample_sessions_once(&self, killed: Instant, samples: &mut Vec<StaleSessionSample>) {
        let asked = SESSION_SAMPLE_DEVICES.min(self.options.devices);
        let devices = (0..asked).map(|sample| sample * self.options.devices / asked);
        let at_ms = killed.elapsed().as_millis() as u64;
        let found = self.killed_gateways.look_up(&self.store, &self.user_prefix, devices).await;
        // A failed sample is skipped; the look-up of the whole crowd at the end must succeed.
        if let Ok(found) = found {
            samples.push(StaleSessionSample {
                at_ms,
                asked,
                ghosts: found.stale,
                live: found.live,
            });
        }
    }

    /// Stops everything and builds the report.
    async fn finish(
        self,
        calls: BackgroundCalls,
        reconnection: Reconnection,
    ) -> Result<StormReport, LoadError> {
        let Reconnection { killed, killed_unix_ms, completed, session_samples } = reconnection;
        let lookups = calls.lookups.stop().await;
        let messages = calls.messages.stop().await;
        calls.to_crowd.stop().await;
        let accepted = self.bystanders.accepted_messages_to_crowd();
        let all_received = |status: CrowdStatus| status.received >= accepted.len();
        // After a timeout the report counts the missing messages as lost.
        let _ = self.crowd.wait_until(DELIVERY_TIMEOUT, all_received, |_| {}).await?;
        let devices = self.options.devices;
        let found =
            self.killed_gateways.look_up(&self.store, &self.user_prefix, 0..devices).await?;
        let worker_processes = self.crowd.workers();
        let crowd = self.crowd.finish().await?;
        let (back_by_step, back_ms) =
            report::summarize_reconnects(&crowd.reconnected_unix_ms, killed_unix_ms);
        let (lost, shown_twice) = report::count_lost_and_repeated(&accepted, &crowd.received);
        let last_stale = session_samples.iter().rposition(|sample| sample.ghosts > 0);
        let first_clean = last_stale.map_or(0, |last| last + 1);
        Ok(StormReport {
            devices,
            gateways: self.options.gateways,
            worker_processes,
            logins_per_s: self.logins_per_second,
            calm_seconds: self.options.calm.as_secs_f64(),
            back: back_ms.count,
            missing: devices.saturating_sub(back_ms.count),
            back_ms,
            step_ms: report::RECONNECT_STEP_MS,
            back_by_step,
            refusals: crowd.refusals,
            lookups: LatencyComparison::new(&lookups, killed, completed),
            messages: LatencyComparison::new(&messages, killed, completed),
            others_step_ms: report::BYSTANDER_STEP_MS,
            others_by_step: report::compute_latency_steps(&lookups, &messages, killed),
            ghosts_gone_ms: session_samples.get(first_clean).map(|sample| sample.at_ms),
            ghosts_by_time: session_samples,
            ghosts: found.stale,
            found: found.live,
            sent: accepted.len(),
            lost,
            repeats_dropped: crowd.repeats_dropped,
            shown_twice,
        })
    }

    fn print_progress(&self, message: &str) {
        if !self.options.quiet {
            eprintln!("{message}");
        }
    }
}

/// A running gateway; killed when dropped.
#[derive(Debug)]
struct StormGateway {
    name: String,
    process: SwitchboardProcess,
}

impl StormGateway {
    /// Starts a gateway that listens for devices on `address`, and waits until it is ready.
    /// Settings that are not among the arguments come from the environment of this process.
    async fn start(
        arguments: &[String],
        name: String,
        address: SocketAddr,
    ) -> Result<StormGateway, LoadError> {
        let command = gateway_command(arguments, &name, address);
        let starting = tokio::task::spawn_blocking(|| {
            let mut process = SwitchboardProcess::spawn(&mut command?)?;
            process.wait_ready(READY_TIMEOUT)?;
            Ok(process)
        });
        let started = starting.await.unwrap_or_else(|error| Err(io::Error::from(error).into()));
        match started {
            Ok(process) => Ok(StormGateway { name, process }),
            Err(source) => Err(LoadError::Gateway { name, source }),
        }
    }

    /// The name in the registry of the store.
    fn name(&self) -> &str {
        &self.name
    }

    /// Sends SIGKILL without waiting, so that several gateways die at the same time.
    fn kill(&mut self) {
        // Fails only if the process has exited.
        let _ = self.process.process_mut().start_kill();
    }
}

fn gateway_command(
    arguments: &[String],
    name: &str,
    address: SocketAddr,
) -> Result<Command, StartupError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("gateway").args(arguments).args(["--name", name]);
    command.args(["--listen", ANY_PORT, "--http", ANY_PORT, "--listen-ws", ANY_PORT]);
    command.args(["--listen-tcp", &address.to_string()]);
    // The gateway listens on loopback. It checks tokens if the environment gives it keys.
    command.arg("--accept-any-token");
    // Only errors are logged, because warnings about the flood of devices are expected.
    command.env("SWITCHBOARD_LOG__FILTER", "error").stdin(Stdio::null());
    Ok(command)
}

/// The gateways that are killed, by id and incarnation.
#[derive(Debug, Clone)]
struct KilledGateways(HashSet<(u32, u64)>);

/// What look-ups of devices returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct SessionCounts {
    /// Sessions on a killed gateway.
    stale: usize,
    /// Users with a session on a surviving gateway.
    live: usize,
}

impl KilledGateways {
    /// Finds the gateways with these names in the registry of the store.
    async fn find(store: &Client, names: &HashSet<&str>) -> Result<KilledGateways, LoadError> {
        let gateways = store.list_gateways(Kind::Gateway, false).await?;
        let gateways = gateways.iter().filter(|gateway| names.contains(gateway.name.as_str()));
        let found: HashSet<_> =
            gateways.map(|gateway| (gateway.gateway_id, gateway.incarnation)).collect();
        if found.len() < names.len() {
            return Err(LoadError::GatewaysUnlisted { listed: found.len(), started: names.len() });
        }
        Ok(KilledGateways(found))
    }

    fn hosts_session(&self, session: &SessionInfo) -> bool {
        self.0.contains(&(session.gateway_id, session.incarnation))
    }

    /// Looks up devices of the crowd.
    async fn look_up(
        &self,
        store: &Client,
        user_prefix: &str,
        devices: impl Iterator<Item = usize>,
    ) -> Result<SessionCounts, LoadError> {
        let users: Vec<_> = devices.map(|device| prefixed_user(user_prefix, device)).collect();
        let mut counts = SessionCounts::default();
        for batch in users.chunks(ITEMS_PER_BATCH_MAX) {
            for user in store.locate(batch.to_vec(), Read::Lease).await?.results {
                let stale =
                    user.sessions.iter().filter(|session| self.hosts_session(session)).count();
                counts.stale += stale;
                counts.live += usize::from(user.sessions.len() > stale);
            }
        }
        Ok(counts)
    }
}
