//! One store of three is sick and keeps running. All disks take 2 ms, and an application reaches the
//! stores through a load balancer, at first the sick one. That store is also the first in the
//! `store` of gateways and chat processes.

mod probe;

use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rand::RngExt as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::seq::SliceRandom as _;
use switchboard_api::v1::{NodeState, list_nodes_response::Node};
use switchboard_harness::ChildProcess;

use self::probe::{KEPT_KEY, ProbeResult, probe};
use super::partition::links_between;
use super::{ServerFaultInjector, choose};
use crate::clients::create_password;
use crate::fault_kind::FaultKind;
use crate::limits::{
    ALARM_TIMEOUT, KEPT_VALUE_BYTES, POLL_INTERVAL, RECOVERY_TIMEOUT, SERVICE_PAUSE_MAX,
    SICK_RESTART_AFTER, SICKNESS_LENGTH, STOP_TIMEOUT, USUAL_SYNC_MS,
};
use crate::results::Guarantee;
use crate::testbed::{HostNetwork, RedisCli, StoreDisk, TestHost, start_load_balancer};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    FullDisk,
    HungDisk,
    FlippedBit,
    CutLink,
    CutOff,
}

impl Sickness {
    const ALL: [Self; 5] =
        [Self::FullDisk, Self::HungDisk, Self::FlippedBit, Self::CutLink, Self::CutOff];

    fn describe(self) -> &'static str {
        match self {
            Self::FullDisk => "has a full disk",
            Self::HungDisk => "has a disk that hangs",
            Self::FlippedBit => "has a flipped bit in a value",
            Self::CutLink => "loses its link to one store",
            Self::CutOff => "loses its links to both stores",
        }
    }
}

#[derive(Clone, Copy)]
struct SickCase {
    sickness: Sickness,
    hits_leader: bool,
    /// A sound store is killed and started again meanwhile.
    has_restart: bool,
}

impl ServerFaultInjector<'_> {
    pub(crate) fn make_node_sick(&mut self, network: &mut HostNetwork) -> Result<String> {
        let sickness = choose(&Sickness::ALL, self.random);
        let (hits_leader, has_restart) = self.random.random();
        self.run_sick_case(SickCase { sickness, hits_leader, has_restart }, network)
    }

    pub(crate) fn run_each_sickness(&mut self, network: &mut HostNetwork) -> Result<String> {
        for (sickness, hits_leader) in
            Sickness::ALL.into_iter().flat_map(|it| [(it, true), (it, false)])
        {
            let began = Instant::now();
            let case = SickCase { sickness, hits_leader, has_restart: false };
            let description = self.run_sick_case(case, network)?;
            self.journal.add_fault(FaultKind::SickNode, began, description);
            self.check_service_between_faults()?;
        }
        Ok("each sickness hits the leader and a follower".to_owned())
    }

    fn run_sick_case(&mut self, case: SickCase, network: &mut HostNetwork) -> Result<String> {
        let mut stores = self.servers.stores();
        stores[1..].shuffle(self.random);
        let sick = stores[0];
        let leader = if case.hits_leader { sick } else { stores[1] };
        let api_key = &self.operator.repeat("create an API key", async |client| {
            create_password(client, self.random.random()).await.context("no answer")
        })?;
        let _balancer = start_load_balancer(&stores, sick, api_key)?;
        let kept = Alphanumeric.sample_string(self.random, KEPT_VALUE_BYTES);
        let kept_place = self.store_kept_value(sick, api_key, &kept)?;
        let delays = stores.iter().map(|host| self.delay_writes(*host, USUAL_SYNC_MS));
        let mut delays = delays.collect::<Result<Vec<_>>>()?;
        self.service.begin_measuring(self.operator, sick)?;
        if case.has_restart {
            self.journal.suspend_service();
        }

        let began = Instant::now();
        let is_over = &AtomicBool::new(false);
        let (alarm, results) = std::thread::scope(|scope| {
            let kept = &kept;
            let hosts = [TestHost::Clients].into_iter().chain(stores.clone());
            let probes = Vec::from_iter(
                hosts.map(|it| scope.spawn(move || probe(it, api_key, kept, is_over))),
            );
            std::thread::sleep(POLL_INTERVAL);
            let alarm = self
                .give_lead_to(leader)
                .and_then(|()| {
                    self.begin_sickness(
                        case.sickness,
                        &stores,
                        &kept_place,
                        &mut delays[0],
                        network,
                    )
                })
                .and_then(|()| self.watch_sickness(case, &stores));
            is_over.store(true, Ordering::Relaxed);
            let results = probes.into_iter().map(|it| it.join().map_err(|_| anyhow!("a panic"))?);
            (alarm, results.collect::<Result<Vec<_>>>())
        });
        for delay in delays.iter_mut().filter_map(|it| it.is_running().then_some(it)) {
            delay.terminate(STOP_TIMEOUT)?;
        }
        network.heal()?;
        if case.sickness == Sickness::FullDisk {
            StoreDisk(sick).free()?;
        }
        let alarm = alarm?;
        let results = results?;
        self.operator.repeat("see all alarms end", async |client| {
            let nodes = client.list_nodes().await?;
            ensure!(!nodes.iter().any(shows_sickness), "{nodes:?}");
            Ok(())
        })?;
        let figures = self.service.end_measuring(self.operator, began)?;
        let role = if case.hits_leader { "leader" } else { "follower" };
        let restart = if case.has_restart { ", while another store restarts" } else { "" };
        let what = format!("the {role} {sick} {}{restart}", case.sickness.describe());
        Ok(format!("{}; {figures}", self.judge_service(case, &what, alarm, &results)))
    }

    /// `results` begins with that of the load balancer. Returns the figures as text.
    fn judge_service(
        &self,
        case: SickCase,
        what: &str,
        alarm: Option<Duration>,
        results: &[ProbeResult],
    ) -> String {
        let is_served = |it: &ProbeResult| it.longest_pause <= SERVICE_PAUSE_MAX;
        self.journal.check(Guarantee::Service, results.iter().all(is_served), || {
            format!("{what}; the load balancer and the stores have these results: {results:?}")
        });
        // A small replica may be rebuilt between two polls.
        let is_noticed = alarm.is_some() || case.sickness == Sickness::FlippedBit;
        self.journal.check(Guarantee::Service, is_noticed, || format!("{what}, without an alarm"));
        let ProbeResult { longest_pause, failed_requests } = &results[0];
        let alarm = alarm.map_or("none".to_owned(), |time| format!("{:.1} s", time.as_secs_f32()));
        format!(
            "{what}: longest pause {:.1} s, failed requests {failed_requests}, alarm {alarm}",
            longest_pause.as_secs_f32(),
        )
    }

    /// Returns the file of `host` that has the value, and an offset in the value.
    fn store_kept_value(&self, host: TestHost, api_key: &str, kept: &str) -> Result<(String, u64)> {
        let mut client = RedisCli::start(host, api_key)?;
        let padding = format!("SET {{{KEPT_KEY}}}padding {}", kept.to_lowercase().repeat(16));
        let mut set = |command: &str| {
            let is_set = client.call(command, "OK", RECOVERY_TIMEOUT)?;
            (is_set == Some(true)).then_some(()).context("a value was not stored")
        };
        self.operator.repeat("store a value", async |_| set(&format!("SET {KEPT_KEY} {kept}")))?;
        self.operator.repeat("see a checkpoint move a value to a file", async |_| {
            (0..4).try_for_each(|_| set(&padding))?;
            find_in_body_files(host, kept.as_bytes())?.context("no file has the value")
        })
    }

    /// The first of `stores` gets sick. `delay` is the process that slows its disk down.
    fn begin_sickness(
        &mut self,
        sickness: Sickness,
        stores: &[TestHost],
        (kept_file, kept_offset): &(String, u64),
        delay: &mut ChildProcess,
        network: &mut HostNetwork,
    ) -> Result<()> {
        let sick = stores[0];
        match sickness {
            Sickness::FullDisk => StoreDisk(sick).fill(0),
            Sickness::HungDisk => {
                delay.terminate(STOP_TIMEOUT)?;
                *delay = self.delay_writes(sick, RECOVERY_TIMEOUT.as_secs() * 1_000)?;
                Ok(())
            }
            Sickness::FlippedBit => {
                // The value may have moved to another file since it was found.
                let Ok(file) = std::fs::File::options().read(true).write(true).open(kept_file)
                else {
                    return Ok(());
                };
                let mut byte = [0];
                file.read_exact_at(&mut byte, *kept_offset)?;
                file.write_all_at(&[byte[0] ^ 1], *kept_offset)?;
                // A follower reads no value. Until its next scrub, it notices only if it gets the lead.
                // Once it has noticed, a further transfer is refused.
                let client = &self.operator.client;
                let node_id = self.servers.node_id(sick);
                for shard in 0..self.operator.shards() {
                    drop(self.operator.runtime.block_on(client.transfer_leader(shard, node_id)));
                }
                Ok(())
            }
            Sickness::CutLink => network.drop_packets(&links_between(&[sick], &stores[1..2]), 100),
            Sickness::CutOff => network.drop_packets(&links_between(&[sick], &stores[1..]), 100),
        }
    }

    /// Returns how long `cluster status` took to show the sickness, or `None` if it never did.
    fn watch_sickness(&mut self, case: SickCase, stores: &[TestHost]) -> Result<Option<Duration>> {
        let began = Instant::now();
        let mut alarm = None;
        let mut has_restart = case.has_restart;
        let awaits_alarm = case.sickness != Sickness::FlippedBit;
        while began.elapsed()
            < if alarm.is_none() && awaits_alarm { ALARM_TIMEOUT } else { SICKNESS_LENGTH }
        {
            if has_restart && began.elapsed() >= SICK_RESTART_AFTER {
                has_restart = false;
                self.servers.kill(stores[2])?;
                self.servers.start(stores[2])?;
            }
            if alarm.is_none() {
                let nodes = self.operator.runtime.block_on(self.operator.client.list_nodes());
                alarm =
                    nodes.is_ok_and(|it| it.iter().any(shows_sickness)).then(|| began.elapsed());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(alarm)
    }
}

fn shows_sickness(node: &Node) -> bool {
    const ALARMS: [&str; 6] =
        ["disk_stalled", "damaged", "diverged", "replicas_differ", "link_cut", "cut_off"];
    let Some(status) = &node.status else { return node.state() != NodeState::NodeRemoved };
    status.disk_almost_full || status.alarm_names.iter().any(|name| ALARMS.contains(&name.as_str()))
}

fn find_in_body_files(host: TestHost, value: &[u8]) -> Result<Option<(String, u64)>> {
    let part = &value[value.len() / 2..][..32];
    for group in std::fs::read_dir(format!("{}/bodies", StoreDisk(host).data_dir()))? {
        for file in std::fs::read_dir(group?.path())? {
            let path = file?.path();
            if let Some(offset) =
                std::fs::read(&path)?.windows(part.len()).position(|it| it == part)
            {
                return Ok(Some((path.display().to_string(), offset as u64)));
            }
        }
    }
    Ok(None)
}
