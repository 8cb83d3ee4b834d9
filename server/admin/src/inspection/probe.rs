//! `Probe` measures the disk of this node and its connections to the other nodes. The node serves
//! requests meanwhile.
//!
//! The load is small: one write at a time, and one call at a time to each other node, with pauses.
//! The writes go to an unlinked file. The calls ask other nodes for their time. A node runs one
//! probe at a time.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use switchboard_api::v1::{self, probe_response};
use switchboard_node::{PeerNodes, Replicas};
use switchboard_raft::NodeId;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::{errors, limits};

/// The data of each write. It is as long as the smallest frame of the log.
const BLOCK: [u8; 4096] = [0x5a; 4096];

/// Measures this node's disk and connections.
pub(crate) struct Probes {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    permits: Semaphore,
}

impl Probes {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            permits: Semaphore::new(limits::PROBES_MAX),
        })
    }

    pub(crate) async fn probe(
        &self,
        request: v1::ProbeRequest,
    ) -> Result<v1::ProbeResponse, Status> {
        let own_id = self.replicas.node_id();
        let permit = self.permits.try_acquire();
        let _permit = permit.map_err(|_| errors::probe_in_progress(own_id))?;
        let syncs = match request.syncs {
            0 => limits::PROBE_SYNCS,
            requested => requested.min(limits::PROBE_SYNCS_MAX),
        };
        let data_dir = self.replicas.raft().options().data_dir.clone();
        let disk = tokio::task::spawn_blocking(move || time_syncs(&data_dir, syncs));
        let others = self
            .replicas
            .raft()
            .known_nodes()
            .into_iter()
            .filter(|member| member.node_id != own_id);
        let peers = join_all(others.map(|member| self.probe_peer(member.node_id))).await;
        let sync_us = disk.await.map_err(|error| errors::internal(error.to_string()))?;
        let sync_us = sync_us.map_err(|error| errors::probe_failed(own_id, &error))?;
        Ok(v1::ProbeResponse { node_id: own_id, sync_us, peers })
    }

    /// Measures the round-trip time and clock offset to another node, over the link for forwarded
    /// requests.
    async fn probe_peer(&self, node_id: NodeId) -> probe_response::Peer {
        let mut peer = probe_response::Peer { node_id, ..Default::default() };
        let mut shortest = Duration::MAX;
        for _ in 0..limits::PROBE_CALLS {
            let started = Instant::now();
            let before_ms = self.replicas.clock().unix_ms();
            let Ok(clock) = self.peers.forward(node_id, v1::ClockRequest {}).await else { break };
            let round_trip = started.elapsed();
            let after_ms = self.replicas.clock().unix_ms();
            peer.round_trip_us.push(as_us(round_trip));
            // The shortest round trip gives the most accurate estimate of the clock offset.
            if round_trip < shortest {
                shortest = round_trip;
                let middle_ms = before_ms.midpoint(after_ms);
                peer.clock_ahead_ms = clock.unix_ms.wrapping_sub(middle_ms).cast_signed();
            }
            tokio::time::sleep(limits::PROBE_PAUSE).await;
        }
        peer
    }
}

/// Writes and syncs a block `syncs` times. Returns the duration of each write and sync, in
/// microseconds.
fn time_syncs(dir: &Path, syncs: u32) -> std::io::Result<Vec<u32>> {
    let file = create_unlinked(dir)?;
    // Allocates the block before the measurement, so that the measured syncs write no metadata.
    // Segments of the log are allocated in advance too.
    file.write_all_at(&BLOCK, 0)?;
    file.sync_all()?;
    let mut times_us = Vec::with_capacity(syncs as usize);
    for _ in 0..syncs {
        std::thread::sleep(limits::PROBE_PAUSE);
        let started = Instant::now();
        file.write_all_at(&BLOCK, 0)?;
        file.sync_data()?;
        times_us.push(as_us(started.elapsed()));
    }
    Ok(times_us)
}

/// Creates a file without a name. The system removes it when it is closed, even after a crash.
fn create_unlinked(dir: &Path) -> std::io::Result<File> {
    let path = dir.join("probe");
    let file = File::options().create(true).truncate(true).read(true).write(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

fn as_us(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_timed_and_leave_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let times_us = time_syncs(dir.path(), 3).unwrap();
        assert_eq!(times_us.len(), 3);
        assert!(times_us.iter().all(|us| *us > 0), "{times_us:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
