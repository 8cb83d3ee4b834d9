//! Accidents of [side clusters](SideCluster). Each shard has one key, whose content and version are
//! checked after every accident.

mod accidents;
mod lost_cells;
mod wrong_clocks;

use anyhow::Result;
use bytes::Bytes;
use switchboard_api::shard_of;
use switchboard_api::v1::{StoredValue, ValueRef, ValueWrite};
use switchboard_sdk::{Client, ClientOptions};

use crate::limits::{SIDE_CALL_TIMEOUT, SIDE_SHARDS};
use crate::results::{Guarantee, SeedJournal};
use crate::testbed::{ClusterOperator, SIDE_DISK, ServerSet, SideCluster};

pub(super) use accidents::{damage_one_node, damage_three_cells};
pub(super) use lost_cells::lose_cells;
pub(super) use wrong_clocks::set_clocks_wrong;

const CELL_NAMES: [&str; 3] = ["a", "b", "c"];

/// The parts of a seed that side clusters use.
#[derive(Clone, Copy)]
pub(crate) struct SideContext<'a> {
    pub(super) servers: &'a ServerSet,
    pub(super) operator: &'a ClusterOperator,
    pub(super) journal: &'a SeedJournal,
}

impl SideContext<'_> {
    fn try_at(self, cluster: &SideCluster, arguments: &str) -> Result<String> {
        let arguments = format!("{arguments} --output json --store {}", cluster.addresses());
        self.servers.run(&arguments)
    }

    fn run_at(self, cluster: &SideCluster, arguments: &str) -> Result<String> {
        let goal = format!("run `{arguments}` at {}", cluster.name);
        self.operator.repeat(&goal, async |_| self.try_at(cluster, arguments))
    }

    /// `addresses` are separated by commas.
    fn connect(self, addresses: &str) -> Result<Client> {
        let _runtime = self.operator.runtime.enter();
        let addresses: Vec<_> = addresses.split(',').map(str::to_owned).collect();
        Ok(Client::connect(&addresses, ClientOptions::default().with_deadline(SIDE_CALL_TIMEOUT))?)
    }

    /// Makes one attempt, and returns whether it was acknowledged.
    fn try_write(self, client: &Client, key: ValueRef, data: Bytes) -> bool {
        self.operator.runtime.block_on(client.write_value(ValueWrite::put(key, data))).is_ok()
    }

    /// Returns the new version.
    fn write(self, cluster: &SideCluster, write: &ValueWrite) -> Result<u64> {
        let client = self.connect(&cluster.addresses())?;
        self.operator.repeat(&format!("write {:?} at {}", write.key, cluster.name), async |_| {
            Ok(client.write_value(write.clone()).await?.version)
        })
    }

    fn read(self, cluster: &SideCluster, key: &ValueRef) -> Result<Option<StoredValue>> {
        let client = self.connect(&cluster.addresses())?;
        self.operator.repeat(&format!("read {key:?} at {}", cluster.name), async |_| {
            Ok(client.get_value(key.clone()).await?)
        })
    }
}

/// What is known about the key of a shard.
#[derive(Clone, Default)]
struct ShardKey {
    /// The index of the cluster that has the shard.
    owner: usize,
    content: Option<Bytes>,
    /// The highest version so far, even if an accident has lost it.
    version: u64,
}

/// One side cluster, or three that are cells. Dropping it kills them.
struct SideSystem<'a> {
    context: SideContext<'a>,
    clusters: Vec<SideCluster>,
    /// By shard.
    keys: Vec<ShardKey>,
}

impl<'a> SideSystem<'a> {
    /// The first cluster has all shards.
    fn new(context: SideContext<'a>, clusters: Vec<SideCluster>) -> Result<Self> {
        if let [first, others @ ..] = &clusters[..]
            && !others.is_empty()
        {
            context.run_at(first, &format!("cell init --name {}", first.name))?;
            for other in others {
                let name = other.name;
                let address = other.nodes[0].arg("--listen");
                context.run_at(first, &format!("cell add --name {name} --cell-store {address}"))?;
            }
        }
        Ok(Self { context, clusters, keys: vec![ShardKey::default(); SIDE_SHARDS as usize] })
    }

    fn with_cells(context: SideContext<'a>, sizes: [usize; 3]) -> Result<Self> {
        let create = |(name, size)| SideCluster::create(context.servers, name, size, None);
        Self::new(context, CELL_NAMES.into_iter().zip(sizes).map(create).collect::<Result<_>>()?)
    }

    fn has_cells(&self) -> bool {
        self.clusters.len() > 1
    }

    fn move_shard(&mut self, shard: usize, to: usize) -> Result<()> {
        self.keys[shard].owner = to;
        let arguments = format!("cell move --shard {shard} --to {}", self.clusters[to].name);
        self.context.run_at(&self.clusters[to], &arguments).map(drop)
    }

    /// Reads all keys through the cluster `at`, and then writes them.
    fn check_keys(&mut self, at: usize) -> Result<()> {
        self.read_keys(at)?;
        (0..self.keys.len()).try_for_each(|shard| self.write_key(at, shard))
    }

    fn read_keys(&self, at: usize) -> Result<()> {
        let cluster = &self.clusters[at];
        for (shard, ShardKey { content, .. }) in self.keys.iter().enumerate() {
            let found = self.context.read(cluster, &key_in(shard, "key"))?.map(|it| it.data);
            self.context.journal.check(Guarantee::Values, found == *content, || {
                format!("shard {shard} has {found:?} at {}, and not {content:?}", cluster.name)
            });
        }
        Ok(())
    }

    fn write_key(&mut self, at: usize, shard: usize) -> Result<()> {
        let cluster = &self.clusters[at];
        let key = &mut self.keys[shard];
        let content = Bytes::from(format!("after {}", key.version));
        let highest = key.version;
        let write = ValueWrite::put(key_in(shard, "key"), content.clone());
        let version = self.context.write(cluster, &write)?;
        self.context.journal.check(Guarantee::Backups, version > highest, || {
            format!(
                "shard {shard} gives the version {version} at {}, after {highest}",
                cluster.name
            )
        });
        key.content = Some(content);
        key.version = version.max(highest);
        Ok(())
    }

    /// Returns the file.
    fn back_up(&self, cluster: usize) -> Result<String> {
        let file = format!("{}-{}.sbb", SIDE_DISK.data_dir(), self.keys[0].version);
        self.context.run_at(&self.clusters[cluster], &format!("backup create {file}"))?;
        Ok(file)
    }

    /// Kills a cluster, and replaces it by its backup as the manual says. Returns the old cluster.
    fn restore(&mut self, cluster: usize, backup: &str) -> Result<SideCluster> {
        self.clusters[cluster].kill()?;
        let restored = self.clusters[cluster].restore(backup)?;
        std::fs::remove_file(backup)?;
        if self.has_cells() {
            self.context.run_at(&restored, &format!("cell resume --name {}", restored.name))?;
        }
        Ok(std::mem::replace(&mut self.clusters[cluster], restored))
    }

    /// Expects the contents of `earlier` in the shards that a cluster has.
    fn roll_back(&mut self, cluster: usize, earlier: Vec<ShardKey>) {
        for (key, earlier) in self.keys.iter_mut().zip(earlier) {
            if key.owner == cluster {
                key.content = earlier.content;
            }
        }
    }
}

fn key_in(shard: usize, prefix: &str) -> ValueRef {
    let mut keys = (0..).map(|number| format!("{prefix}-{number}"));
    let key = keys.find(|it| shard_of(it.as_bytes(), SIDE_SHARDS) as usize == shard);
    ValueRef::new(key.unwrap_or_default())
}
