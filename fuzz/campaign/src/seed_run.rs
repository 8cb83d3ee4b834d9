//! Runs one seed: installs the system, starts the clients, and injects episodes of faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::clients::{
    ClientLoad, DeviceLogins, DeviceTraffic, EventWebhook, ServiceClients, check_accidents,
    check_histories, check_sessions, check_values, ensure_histories_were_checked,
    ensure_histories_were_decided,
};
use super::fault_kind::{FaultKind, FaultTarget};
use super::inject::{ServerFaultInjector, inject_network_fault};
use super::limits::{CALM_MS, EXTRA_ROUNDS_MAX, FAULT_DELAY_MS, SESSION_CHECK_PAUSE};
use super::plan::{EpisodeSource, SeedPlan};
use super::results::{Guarantee, SeedJournal, SeedRecord};
use super::sandbox::enter_sandbox;
use super::scenario::Scenario;
use super::schedule::{FaultEpisode, FaultSchedule, ScheduledFault};
use super::testbed::{
    ClusterOperator, HostClocks, HostNetwork, RecoveryFailure, ServerSet, TestCell,
};

/// Runs the seed that `plan` describes as JSON, and prints its record as one line of JSON.
pub fn run_seed_process(plan: &str) -> Result<()> {
    enter_sandbox()?;
    let plan: SeedPlan = serde_json::from_str(plan)?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // The other clients compute for long at times, which must not delay those that measure waits.
    let service_runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let record = match SeedRun::start(&plan, runtime.handle(), service_runtime.handle()) {
        Ok(run) => run.run(),
        Err(error) => SeedRecord { error: Some(format!("{error:#}")), ..SeedRecord::new(&plan) },
    };
    println!("{}", serde_json::to_string(&record)?);
    runtime.shutdown_background();
    service_runtime.shutdown_background();
    Ok(())
}

/// The parts of a seed that its clients share.
struct SeedClients {
    plan: SeedPlan,
    operator: ClusterOperator,
    logins: DeviceLogins,
    traffic: DeviceTraffic,
    journal: Arc<SeedJournal>,
    is_ending: AtomicBool,
}

struct SeedRun {
    network: HostNetwork,
    servers: ServerSet,
    clients: Arc<SeedClients>,
    webhook: EventWebhook,
    /// Runs from the first episode until the last check of the service.
    service: Option<ServiceClients>,
    random: StdRng,
}

impl SeedRun {
    fn start(plan: &SeedPlan, runtime: &Handle, service_runtime: &Handle) -> Result<Self> {
        let mut random = StdRng::seed_from_u64(plan.seed);
        let network = HostNetwork::create()?;
        let clocks = HostClocks::create()?;
        let webhook = EventWebhook::start(service_runtime)?;
        let mut servers = ServerSet::create(plan, clocks)?;
        let operator = ClusterOperator::install(&mut servers, plan.shards, runtime)?;
        let journal = Arc::new(SeedJournal::new(SeedRecord::new(plan)));
        let clients = Arc::new(SeedClients {
            plan: plan.clone(),
            operator,
            logins: DeviceLogins::load()?,
            traffic: DeviceTraffic::new(random.random(), journal.clone()),
            journal,
            is_ending: AtomicBool::new(false),
        });
        Ok(Self { network, servers, clients, webhook, service: None, random })
    }

    fn run(mut self) -> SeedRecord {
        let clients = self.clients.clone();
        let runtime = &clients.operator.runtime;
        let running = runtime.spawn(clients.clone().run());
        let result = self.inject_episodes(&running).and_then(|()| {
            clients.is_ending.store(true, Ordering::Relaxed);
            runtime.block_on(running)??;
            self.check_recovery(false)?;
            self.service = None;
            clients.operator.check_replicas(TestCell::First, &clients.journal, true)
        });
        runtime.block_on(clients.traffic.finish(result.is_ok()));
        let error = result.err().map(|error| {
            if error.is::<RecoveryFailure>() {
                clients.journal.check(Guarantee::Recovery, false, || format!("{error:#}"));
                "the system has not recovered".to_owned()
            } else {
                format!("{error:#}")
            }
        });
        let mut record = clients.journal.finish(error);
        if record.error.is_some() || !record.findings.is_empty() {
            eprint!("{}", self.servers.logs.excerpts());
        } else {
            record.error = ensure_seed_has_tested(&record).err().map(|it| it.to_string());
        }
        record
    }

    /// Stops at the first violation, so that the logs end near it. Also stops if the clients fail.
    fn inject_episodes(&mut self, clients_task: &JoinHandle<Result<()>>) -> Result<()> {
        let clients = self.clients.clone();
        let SeedClients { plan, operator, logins, traffic, journal, .. } = &*clients;
        operator.runtime.block_on(traffic.add_users(logins))?;
        let is_intact = || !journal.has_violations() && !clients_task.is_finished();
        let schedule_seed = self.random.random();
        match plan.episodes {
            EpisodeSource::Random { length, ref kinds } => {
                let started = Instant::now();
                let mut schedule = FaultSchedule::new(schedule_seed, kinds);
                let mut is_split_pending = plan.splits_halfway;
                while is_intact() && (is_split_pending || started.elapsed() < length) {
                    let episode = if is_split_pending && started.elapsed() >= length / 2 {
                        is_split_pending = false;
                        FaultSchedule::split_episode(schedule_seed)
                    } else {
                        schedule.next_episode()
                    };
                    self.run_episode(episode)?;
                }
            }
            EpisodeSource::Scenario { scenario, rounds } => {
                let per_round = scenario.round(plan.is_short).len();
                let mut episodes =
                    scenario.episodes(plan.seed, plan.is_short).take_while(|_| is_intact());
                episodes
                    .by_ref()
                    .take(rounds * per_round)
                    .try_for_each(|it| self.run_episode(it))?;
                let lacks_repeats = || {
                    scenario == Scenario::ProcessKills
                        && !operator.runtime.block_on(traffic.has_repeats())
                };
                let mut extra =
                    episodes.take(EXTRA_ROUNDS_MAX * per_round).take_while(|_| lacks_repeats());
                extra.try_for_each(|episode| self.run_episode(episode))?;
                ensure!(
                    !is_intact() || !lacks_repeats(),
                    "no kill has hit a message in flight: raise --rate"
                );
            }
        }
        Ok(())
    }

    fn run_episode(&mut self, episode: FaultEpisode) -> Result<()> {
        let clients = self.clients.clone();
        let SeedClients { plan, operator, traffic, journal, .. } = &*clients;
        if self.service.is_none() {
            let started =
                ServiceClients::start(plan, &self.servers, operator, &self.webhook, journal);
            self.service = Some(started?);
        }
        std::thread::sleep(Duration::from_millis(self.random.random_range(CALM_MS)));
        if episode != FaultEpisode::default() {
            journal.begin_episode();
            if episode.suspends_service() {
                journal.suspend_service();
            }
            self.inject(episode)?;
            self.check_recovery(episode.kills_all_replicas())?;
            operator.check_replicas(TestCell::First, journal, false)?;
            operator.runtime.block_on(traffic.end_silence());
        }
        Ok(())
    }

    /// Injects the faults of an episode, each on its own thread.
    fn inject(&mut self, episode: FaultEpisode) -> Result<()> {
        let Self { network, servers, clients, service, .. } = self;
        let SeedClients { operator, logins, traffic, journal, .. } = &**clients;
        let service = service.as_ref().context("the clients of the service have not started")?;
        let stores = servers.stores();
        let target = episode.servers.map_or(FaultTarget::Any, |fault| fault.target);
        let mut inject_in_servers =
            |kind, random: &mut StdRng, network: Option<&mut HostNetwork>| {
                let mut injector = ServerFaultInjector {
                    servers,
                    operator,
                    traffic,
                    service,
                    logins,
                    journal,
                    target,
                    random,
                };
                match (kind, network) {
                    (FaultKind::SickNode, Some(network)) => injector.make_node_sick(network),
                    (FaultKind::EachSickness, Some(network)) => injector.run_each_sickness(network),
                    (FaultKind::LostNode, Some(network)) => injector.lose_node(network),
                    (FaultKind::EachLoss, Some(network)) => injector.run_each_loss(network),
                    (_, Some(network)) => injector.end_gateway_lease(network),
                    (_, None) => injector.inject(kind),
                }
            };
        if episode.servers.is_some_and(|fault| fault.kind.needs_network()) {
            return run_fault(episode.servers, journal, |kind, random| {
                inject_in_servers(kind, random, Some(network))
            });
        }
        std::thread::scope(|scope| {
            let in_network = scope.spawn(|| {
                run_fault(episode.network, journal, |kind, random| {
                    inject_network_fault(kind, network, &stores, journal, random)
                })
            });
            run_fault(episode.servers, journal, |kind, random| {
                inject_in_servers(kind, random, None)
            })?;
            in_network.join().map_err(|_| anyhow!("a fault has panicked"))?
        })
    }

    /// Waits until the system has recovered, and checks its service.
    fn check_recovery(&mut self, may_lose_events: bool) -> Result<()> {
        let SeedClients { operator, journal, .. } = &*self.clients;
        operator.wait_until_healthy(&mut self.servers)?;
        journal.add_checks(Guarantee::Recovery, 1);
        journal.end_episode();
        match &self.service {
            Some(service) if !journal.has_violations() => service.check(operator, may_lose_events),
            _ => Ok(()),
        }
    }
}

/// Fails if a seed has found nothing only because it has checked too little.
fn ensure_seed_has_tested(record: &SeedRecord) -> Result<()> {
    ensure_histories_were_checked(record)?;
    let Some(scenario) = record.scenario else { return Ok(()) };
    ensure!(record.checks(Guarantee::ShownOnce) > 0, "no message was shown: raise --rate");
    if scenario == Scenario::MoveCells {
        ensure_histories_were_decided(record)?;
    }
    Ok(())
}

/// Injects a fault after a random delay, and records it.
fn run_fault(
    fault: Option<ScheduledFault>,
    journal: &SeedJournal,
    inject: impl FnOnce(FaultKind, &mut StdRng) -> Result<String>,
) -> Result<()> {
    let Some(ScheduledFault { kind, seed, .. }) = fault else { return Ok(()) };
    let mut random = StdRng::seed_from_u64(seed);
    std::thread::sleep(Duration::from_millis(random.random_range(FAULT_DELAY_MS)));
    let began = Instant::now();
    let (name, _) = kind.name_and_help();
    let result = inject(kind, &mut random);
    let description =
        result.as_ref().map_or_else(|_| format!("{name}, not finished"), Clone::clone);
    journal.add_fault(kind, began, description);
    result.map(drop).with_context(|| format!("in the fault {name}"))
}

impl SeedClients {
    /// Runs all clients. When `is_ending` is set, lets them finish their work and returns.
    async fn run(self: Arc<Self>) -> Result<()> {
        let Self { plan, operator, logins, traffic, journal, .. } = &*self;
        let load = ClientLoad { seed: plan.seed, messages_per_second: plan.messages_per_second };
        let histories = check_histories(&operator.client, load, journal, &self.is_ending);
        let sessions_and_drain = async {
            let mut number = 0;
            while !self.is_ending.load(Ordering::Relaxed) {
                number += 1;
                let checks = check_sessions(&operator.client, logins, journal, number);
                if checks.await.is_err() {
                    journal.count("checks of sessions that were cut short", 1);
                }
                tokio::time::sleep(SESSION_CHECK_PAUSE).await;
            }
            traffic.drain().await;
        };
        let has_accidents = plan.scenario().is_none_or(|it| it == Scenario::DeviceAccidents);
        let accidents = async {
            if has_accidents {
                check_accidents(&operator.client, plan, logins, journal, &self.is_ending).await
            } else {
                Ok(())
            }
        };
        let values = check_values(&operator.client, load, journal, &self.is_ending);
        let clients = futures::future::join4(histories, accidents, values, sessions_and_drain);
        tokio::select! {
            (histories, accidents, (), ()) = clients => histories.and(accidents),
            result = traffic.run(plan.messages_per_second) => result,
        }
    }
}
