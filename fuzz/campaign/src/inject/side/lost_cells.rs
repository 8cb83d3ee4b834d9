//! Removes, loses and restores cells of one node, and lets their old clusters return.

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::{CELL_NAMES, SideContext, SideSystem, key_in};
use crate::results::Guarantee;
use crate::testbed::SideCluster;

pub(crate) fn lose_cells(context: SideContext<'_>, random: &mut StdRng) -> Result<String> {
    let mut system = SideSystem::with_cells(context, [1, 1, 1])?;
    let mut order = [0, 1, 2];
    order.shuffle(random);
    let [lost, restored, emptied] = order;
    for (shard, to) in [lost, restored, emptied, restored].into_iter().enumerate() {
        system.move_shard(shard, to)?;
    }
    system.check_keys(emptied)?;

    // Shard 3 leaves after the backup, and must not come back with it.
    let backup = system.back_up(restored)?;
    system.move_shard(3, emptied)?;
    system.write_key(lost, 3)?;
    let old = system.restore(restored, &backup)?;
    system.check_keys(lost)?;
    check_return(&mut system, old, 1, "replaced")?;

    let mut old = system.clusters.remove(lost);
    old.kill()?;
    let [restored, emptied] = [restored, emptied].map(|it| it - usize::from(it > lost));
    context
        .run_at(&system.clusters[emptied], &format!("cell remove --name {} --force", old.name))?;
    system.keys[0].content = None;
    system.check_keys(restored)?;
    check_return(&mut system, old, 0, "removed")?;

    let name = system.clusters[emptied].name;
    let remove = format!("cell remove --name {name}");
    let early = context.try_at(&system.clusters[restored], &remove);
    context.journal.check(Guarantee::MistakesRefused, early.is_err(), || {
        format!("cell {name} was removed with its shards")
    });
    if early.is_err() {
        (0..system.keys.len()).try_for_each(|shard| system.move_shard(shard, restored))?;
        context.run_at(&system.clusters[restored], &remove)?;
    }
    system.check_keys(restored)?;
    let [lost, restored, emptied] = order.map(|cell| CELL_NAMES[cell]);
    Ok(format!("cell {restored} is restored, {lost} is lost, and {emptied} is removed"))
}

/// Starts the old cluster of a cell while all others are down. It must not serve its old shard, and
/// has to learn its `state` when they are back.
fn check_return(
    system: &mut SideSystem<'_>,
    mut old: SideCluster,
    shard: usize,
    state: &str,
) -> Result<()> {
    let context = system.context;
    system.clusters.iter_mut().try_for_each(SideCluster::kill)?;
    old.respawn()?;
    old.nodes[0].wait_listening(2)?;
    let client = context.connect(&old.addresses())?;
    let is_written = context.try_write(&client, key_in(shard, "stray"), "stale".into());
    context.journal.check(Guarantee::Backups, !is_written, || {
        format!("a {state} cell serves shard {shard} after its return")
    });
    system.clusters.iter_mut().try_for_each(SideCluster::respawn)?;
    system.clusters.iter_mut().try_for_each(SideCluster::wait_ready)?;
    context.operator.repeat(&format!("see the old cluster {state}"), async |_| {
        let list = context.try_at(&old, "cell list")?;
        ensure!(list.contains(state), "{list}");
        Ok(())
    })
}
