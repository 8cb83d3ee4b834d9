//! Accidents of disks and addresses, for a cluster of one node and for three cells. Each is
//! repaired as the manual says.

use std::thread::sleep;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use switchboard_api::limits::VALUE_BYTES_MAX;
use switchboard_harness::TestProcess;
use switchboard_sdk::Client;

use super::{SideContext, SideSystem, key_in};
use crate::inject::files::DescriptorShortage;
use crate::inject::flipped_bit::SEGMENT_MIB;
use crate::inject::{choose, sleep_within};
use crate::limits::{DISK_REPORT_WAIT, MAJORITY_OUTAGE_MS, POLL_INTERVAL, STOP_TIMEOUT};
use crate::results::Guarantee;
use crate::testbed::{SIDE_DISK, SideCluster, check_nodes, run_tool};

/// This many of the largest values fill more segments than a log has in stock.
const LARGE_VALUES: usize = 3 * (SEGMENT_MIB << 20) / VALUE_BYTES_MAX;
const BLOCK_BYTES: u64 = 4_096;

#[derive(Clone, Copy, Debug)]
enum SideAccident {
    FullDisk,
    NoDescriptors,
    ShortenedFile,
    NewAddresses,
    OldDisk,
    LostDisk,
}

const DISK_ACCIDENTS: [SideAccident; 3] =
    [SideAccident::FullDisk, SideAccident::NoDescriptors, SideAccident::ShortenedFile];
/// Their repair depends on the number of nodes.
const IDENTITY_ACCIDENTS: [SideAccident; 3] =
    [SideAccident::NewAddresses, SideAccident::OldDisk, SideAccident::LostDisk];

pub(crate) fn damage_one_node(context: SideContext<'_>, random: &mut StdRng) -> Result<String> {
    let cluster = SideCluster::create(context.servers, "one", 1, None)?;
    let accidents = DISK_ACCIDENTS.into_iter().chain(IDENTITY_ACCIDENTS).map(|it| (it, 0));
    suffer_all(SideSystem::new(context, vec![cluster])?, accidents.collect(), random)
}

/// One cell has three nodes, and the others have one.
pub(crate) fn damage_three_cells(context: SideContext<'_>, random: &mut StdRng) -> Result<String> {
    let large = random.random_range(0..3);
    let mut sizes = [1; 3];
    sizes[large] = 3;
    let mut accidents = Vec::from(DISK_ACCIDENTS.map(|it| (it, random.random_range(0..3))));
    for accident in IDENTITY_ACCIDENTS {
        accidents.extend([(accident, large), (accident, (large + random.random_range(1..3)) % 3)]);
    }
    suffer_all(SideSystem::with_cells(context, sizes)?, accidents, random)
}

/// Each accident comes with the index of the cluster that it hits.
fn suffer_all(
    mut system: SideSystem<'_>,
    mut accidents: Vec<(SideAccident, usize)>,
    random: &mut StdRng,
) -> Result<String> {
    accidents.shuffle(random);
    let journal = system.context.journal;
    let mut names = Vec::new();
    system.check_keys(0)?;
    for (accident, hit) in accidents.into_iter().take_while(|_| !journal.has_violations()) {
        let SideCluster { name, nodes, .. } = &system.clusters[hit];
        let node = random.random_range(0..nodes.len());
        names.push(format!("{accident:?} in {name} ({}/{})", node + 1, nodes.len()));
        let shard = random.random_range(0..system.keys.len());
        let mut run = SideAccidentRun { system: &mut system, hit, node, shard, random };
        run.suffer(accident).with_context(|| names.join(", "))?;
    }
    Ok(names.join(", "))
}

struct SideAccidentRun<'a, 'b> {
    system: &'a mut SideSystem<'b>,
    /// The index of the cluster.
    hit: usize,
    /// The node, for the accidents that do not hit all.
    node: usize,
    /// A shard that the cluster has when the accident begins.
    shard: usize,
    random: &'a mut StdRng,
}

impl SideAccidentRun<'_, '_> {
    fn suffer(&mut self, accident: SideAccident) -> Result<()> {
        if self.system.has_cells() {
            self.system.move_shard(self.shard, self.hit)?;
        }
        let is_alone = self.cluster().nodes.len() == 1;
        match accident {
            SideAccident::FullDisk => self.fill_disk(),
            SideAccident::NoDescriptors => self.take_descriptors(),
            SideAccident::ShortenedFile => self.shorten_file(),
            SideAccident::NewAddresses => self.change_addresses(),
            SideAccident::OldDisk if is_alone => self.return_only_node_to_old_disk(),
            SideAccident::OldDisk => self.return_member_to_old_disk(),
            SideAccident::LostDisk if is_alone => self.lose_only_disk(),
            SideAccident::LostDisk => self.start_empty().and_then(|()| self.readmit()),
        }?;
        self.system.clusters.iter_mut().try_for_each(SideCluster::ensure_running)?;
        self.system.check_keys(self.next_cluster())
    }

    fn cluster(&mut self) -> &mut SideCluster {
        &mut self.system.clusters[self.hit]
    }

    fn process(&mut self) -> &mut TestProcess {
        &mut self.system.clusters[self.hit].nodes[self.node]
    }

    /// Another cell, if there is one.
    fn next_cluster(&self) -> usize {
        (self.hit + 1) % self.system.clusters.len()
    }

    fn connect(&self) -> Result<Client> {
        self.system.context.connect(&self.system.clusters[self.hit].addresses())
    }

    fn try_large_write(&self, client: &Client) -> bool {
        let data = Bytes::from(vec![7; VALUE_BYTES_MAX]);
        self.system.context.try_write(client, key_in(self.shard, "large"), data)
    }

    /// Starts the node, which has to exit with an error that contains `reason`.
    fn check_refused_start(&mut self, guarantee: Guarantee, reason: &str) -> Result<()> {
        let journal = self.system.context.journal;
        let process = self.process();
        process.respawn()?;
        let has_started = process.wait_ready().is_ok();
        let errors = process.stderr();
        journal.check(guarantee, !has_started && errors.contains(reason), || {
            format!("{process} is not refused with `{reason}`: {errors}")
        });
        Ok(())
    }

    fn fill_disk(&mut self) -> Result<()> {
        // 100 MiB are less than the reserve, at which a store refuses values.
        let client = self.connect()?;
        let free_mib = choose(&[0, 100], self.random);
        SIDE_DISK.fill(free_mib << 20)?;
        let is_refused = (0..LARGE_VALUES).any(|_| {
            sleep(POLL_INTERVAL);
            !self.try_large_write(&client)
        });
        self.system.context.journal.check(Guarantee::Bounded, is_refused, || {
            format!("a store accepts values with {free_mib} MiB of free disk")
        });
        sleep_within(MAJORITY_OUTAGE_MS, self.random);
        SIDE_DISK.free()
    }

    fn take_descriptors(&mut self) -> Result<()> {
        // The connection has to exist before the shortage.
        let client = self.connect()?;
        self.try_large_write(&client);
        let shortages = self.cluster().nodes.iter().map(|it| DescriptorShortage::begin(it.pid()));
        let shortages = shortages.collect::<Result<Vec<_>>>()?;
        let _ = (0..LARGE_VALUES).all(|_| self.try_large_write(&client));
        sleep_within(MAJORITY_OUTAGE_MS, self.random);
        self.cluster().ensure_running()?;
        shortages.into_iter().try_for_each(DescriptorShortage::end)
    }

    fn shorten_file(&mut self) -> Result<()> {
        let status = self.process().terminate()?;
        ensure!(status.success(), "a store did not stop cleanly: {status}");
        let dir = self.system.clusters[self.hit].data_dir(self.node);
        let end_of_log = std::fs::read_dir(&dir)?.flatten().find_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (segment, end) = name.strip_suffix(".newest")?.split_once('-')?;
            Some((format!("{segment}.log"), end.parse::<u64>().ok()?))
        });
        let (file_name, end) = end_of_log.context("no mark names the end of the log")?;
        let path = format!("{dir}/{file_name}");
        let content = std::fs::read(&path)?;
        let kept_bytes = self.random.random_range(0..end / BLOCK_BYTES) * BLOCK_BYTES;
        std::fs::write(&path, &content[..kept_bytes as usize])?;
        self.check_refused_start(Guarantee::CorruptionDetected, &file_name)?;
        std::fs::write(&path, content)?;
        self.process().restart()
    }

    /// A single node needs no command, and other cells learn the addresses from this one.
    fn change_addresses(&mut self) -> Result<()> {
        let context = self.system.context;
        let cluster = self.cluster();
        cluster.start_at_new_addresses()?;
        if cluster.nodes.len() > 1 {
            let peer = |it: &TestProcess| format!("{}={}", it.arg("--node-id"), it.arg("--listen"));
            let peers = cluster.nodes.iter().map(peer).collect::<Vec<_>>().join(",");
            context.run_at(cluster, &format!("cluster init --peers {peers}"))?;
        }
        cluster.wait_ready()
    }

    /// Copies the node's directory, runs `meanwhile`, and leaves the node stopped on the copy.
    fn put_old_disk_back(&mut self, meanwhile: fn(&mut Self) -> Result<()>) -> Result<()> {
        let dir = self.system.clusters[self.hit].data_dir(self.node);
        self.process().kill()?;
        run_tool(&format!("cp --archive --sparse=always {dir} {dir}.old"))?;
        self.process().restart()?;
        meanwhile(self)?;
        self.system.check_keys(self.hit)?;
        self.process().kill()?;
        std::fs::remove_dir_all(&dir)?;
        Ok(std::fs::rename(format!("{dir}.old"), dir)?)
    }

    fn return_member_to_old_disk(&mut self) -> Result<()> {
        self.put_old_disk_back(|_| {
            sleep(DISK_REPORT_WAIT);
            Ok(())
        })?;
        self.check_refused_start(Guarantee::MistakesRefused, "older copy")?;
        self.readmit()
    }

    /// No peer can expose the copy, so it serves its old values. But it must not take back a shard
    /// that has left its cell, and a restore of its backup must not repeat the lost versions.
    fn return_only_node_to_old_disk(&mut self) -> Result<()> {
        let earlier = self.system.keys.clone();
        self.put_old_disk_back(|run| {
            if run.system.has_cells() {
                run.system.move_shard(run.shard, run.next_cluster())
            } else {
                Ok(())
            }
        })?;
        self.cluster().respawn()?;
        self.cluster().wait_ready()?;
        self.system.roll_back(self.hit, earlier);
        self.system.read_keys(self.hit)?;
        let backup = self.system.back_up(self.hit)?;
        self.system.restore(self.hit, &backup).map(drop)
    }

    fn lose_only_disk(&mut self) -> Result<()> {
        let backup = self.system.back_up(self.hit)?;
        let earlier = self.system.keys.clone();
        self.system.check_keys(self.hit)?;
        self.start_empty()?;
        self.system.roll_back(self.hit, earlier);
        self.system.restore(self.hit, &backup).map(drop)
    }

    /// The node must not serve an empty cluster. Where others know its address, it even has
    /// `single`. If they call it too late, it may found a cluster, but then has to exit.
    fn start_empty(&mut self) -> Result<()> {
        let flags: &[_] = if self.system.has_cells() { &["--single"] } else { &[] };
        let context = self.system.context;
        let key = key_in(self.shard, "stray");
        self.system.clusters[self.hit].start_on_empty_disk(self.node, flags)?;
        let process = self.process();
        let client = context.connect(&process.arg("--listen"))?;
        let serves = process.wait_listening(2).is_ok()
            && context.try_write(&client, key, "lost".into())
            && process.child().wait(STOP_TIMEOUT)?.is_none();
        context.journal.check(Guarantee::MistakesRefused, !serves, || {
            format!("{process} serves an empty cluster in place of the lost one")
        });
        Ok(())
    }

    fn readmit(&mut self) -> Result<()> {
        let context = self.system.context;
        let node = self.node;
        let client = self.connect()?;
        let cluster = self.cluster();
        cluster.start_on_empty_disk(node, &[])?;
        let add =
            format!("node add {} {} --lost-disk", node + 1, cluster.nodes[node].arg("--listen"));
        context.operator.repeat("readmit a node that has lost its disk", async |_| {
            // An attempt without an answer may have succeeded.
            if !cluster.nodes[node].is_ready() {
                context.try_at(cluster, &add)?;
            }
            Ok(())
        })?;
        cluster.wait_ready()?;
        context.operator.repeat("see three voters", async |_| check_nodes(&client).await)
    }
}
