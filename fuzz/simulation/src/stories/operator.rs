//! A story of an operator who looks at the load, which is needed most while nodes fail.

use anyhow::Result;
use switchboard_campaign::checks::Guarantee;

use super::scene::Scene;

/// The report must come in time, whichever nodes hang, and must not count a request twice.
pub(super) async fn read_load(scene: Scene) -> Result<()> {
    let load = scene.call("read_load", scene.here.client.read_load()).await?;
    let of_shards: u64 = load.shards.iter().map(|shard| shard.requests).sum();
    let violation = format!("the shards have {of_shards} of {} requests", load.requests);
    scene.check(Guarantee::Service, of_shards <= load.requests, violation);
    Ok(())
}
