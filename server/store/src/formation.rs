//! Founds the cluster of the setting `peers`, and gives a new cluster its first API keys.
//!
//! ```text
//!  ask all peers ─▶ all are new and agree ─▶ the lowest id: mark ─▶ found ─▶ add keys ─▶ unmark
//! ```
//! The mark is a file, so a founder that is killed continues at its next start. No other node ever
//! adds the keys, so a revoked key does not return.

use std::{io, sync::Arc, time::Instant};

use switchboard_admin::{
    Admin, MarkerFile,
    founding::{FoundingStep, PeerConflict, check_new_node},
};
use switchboard_api::v1;
use switchboard_engine::internal::FORMAT_OLDEST;
use switchboard_process::limits::WAIT_NOTICE_DELAY;
use tokio::time::sleep;

use crate::{
    config::StoreConfig,
    limits::{FOUNDING_SURVEY_INTERVAL, FOUNDING_WARNING_INTERVAL},
};

/// This node has begun to found a cluster.
const FOUNDING_FILE: MarkerFile = MarkerFile("founding");

#[derive(Clone)]
pub(crate) struct ClusterFounder {
    admin: Arc<Admin>,
    peers: Vec<v1::NodeInfo>,
    first_keys: Vec<v1::CreateApiKeyRequest>,
}

impl ClusterFounder {
    pub(crate) fn new(admin: &Arc<Admin>, config: &StoreConfig) -> Self {
        admin.begin_founding(false);
        let first_keys = config.first_key_requests();
        admin.statuses.note_first_api_keys(&first_keys);
        Self { admin: admin.clone(), peers: config.founders(), first_keys }
    }

    /// Returns when the node belongs to a cluster whose founding needs nothing more from it.
    /// `has_founded_alone` is true if this start has created a cluster of `single`.
    pub(crate) async fn run(self, has_founded_alone: bool) {
        if self.peers.is_empty() && self.first_keys.is_empty() {
            return;
        }
        if has_founded_alone && let Err(error) = FOUNDING_FILE.create(self.admin.replicas.raft()) {
            return tracing::error!(%error, "`first_api_keys` were not added");
        }
        let mut next_warning = Instant::now() + WAIT_NOTICE_DELAY;
        while let Err(reason) = self.take_step().await {
            if Instant::now() >= next_warning {
                tracing::warn!("the cluster is not formed yet: {reason}");
                next_warning = Instant::now() + FOUNDING_WARNING_INTERVAL;
            }
            sleep(FOUNDING_SURVEY_INTERVAL).await;
        }
    }

    /// Fails with the reason why the step has to be repeated.
    async fn take_step(&self) -> Result<(), String> {
        let file_error = |error: io::Error| FOUNDING_FILE.explain_error(&error);
        if self.admin.identity().cluster_id.is_empty() {
            if self.peers.is_empty() {
                return Ok(());
            }
            self.check_turn_to_found().await?;
            FOUNDING_FILE.create(self.admin.replicas.raft()).map_err(file_error)?;
        } else if !FOUNDING_FILE.exists(self.admin.replicas.raft()).map_err(file_error)? {
            return Ok(());
        }
        let refused = |status: tonic::Status| status.message().to_owned();
        // Founding ends by raising the format.
        if !self.peers.is_empty() && self.admin.replicas.active_format() <= FORMAT_OLDEST {
            self.admin.init_cluster(self.peers.clone()).await.map_err(refused)?;
        }
        for key in &self.first_keys {
            self.admin.api_keys.create_api_key(key.clone()).await.map_err(refused)?;
        }
        FOUNDING_FILE.remove(self.admin.replicas.raft()).map_err(file_error)
    }

    async fn check_turn_to_found(&self) -> Result<(), String> {
        let answers = self.admin.identify_others(self.peers.clone()).await;
        let own = self.admin.identity();
        let node_id = own.node_id;
        let listed = self.peers.iter().find(|peer| peer.node_id == node_id);
        let address = listed.map_or("ADDRESS", |peer| &peer.address);
        Err(match check_new_node(&own, &answers) {
            Ok(FoundingStep::Found) => return Ok(()),
            Ok(FoundingStep::Wait(reason)) => reason,
            Ok(FoundingStep::DiscardImport) => {
                "another node has the same imported data: move this node's directory away"
                    .to_owned()
            }
            Err(PeerConflict::LostDisk) => format!(
                "the peers know node {node_id} with another disk. If that disk is only not \
                 mounted, start the node on it. If it is permanently lost, run `switchboard node \
                 add {node_id} {address} --lost-disk`"
            ),
            Err(PeerConflict::NotMember) => format!(
                "the peers have a cluster without this node: run `switchboard node add {node_id} \
                 {address}`"
            ),
            Err(PeerConflict::Disagreement { node_id, reason }) => {
                format!("node {node_id} disagrees: {reason}")
            }
        })
    }
}
