//! Brings a running node into its cluster (`docs/design/cluster.md#membership`).
//!
//! ```text
//!  new:     ask all peers ─▶ all are new and agree ─▶ the lowest id founds the cluster,
//!           or the node that has imported a `Store`
//!  member:  check the directory ─▶ finish an interrupted founding, record a new address ─▶ ready
//! ```

use std::{convert::Infallible, sync::Arc, time::Duration};

use switchboard_admin::{
    Admin, StoreServer,
    founding::{
        self, FoundingStep, PeerAnswer, PeerConflict, check_id, check_listed, list_answered,
    },
    limits::{FOUNDING_SURVEY_INTERVAL, FOUNDING_WARNING_INTERVAL},
};
use switchboard_api::v1::{IdentifyResponse, Member, NodeInfo};
use switchboard_engine::internal::{FORMAT_OLDEST, META_GROUP};
use switchboard_node::Replicas;
use tokio::{sync::watch, time::sleep};

use crate::{ClusterError, ClusterOptions, growth};

/// How long a new node that disagrees with a peer keeps answering, so that the peer notices too.
const DISAGREEMENT_LINGER: Duration = Duration::from_secs(1);

const _: () = assert!(DISAGREEMENT_LINGER.as_millis() > 5 * FOUNDING_SURVEY_INTERVAL.as_millis());

/// How often a starting node checks its own state.
const STATE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Formation<'a> {
    server: &'a StoreServer,
    options: &'a ClusterOptions,
    /// Why the cluster does not serve yet.
    waiting_for: watch::Sender<String>,
}

impl<'a> Formation<'a> {
    pub(crate) fn new(server: &'a StoreServer, options: &'a ClusterOptions) -> Self {
        Self { server, options, waiting_for: watch::Sender::new("no peer has answered".to_owned()) }
    }

    /// Returns when the cluster serves.
    pub(crate) async fn run(&self) -> Result<(), ClusterError> {
        let timeout = async {
            sleep(self.options.start_timeout.unwrap_or(std::time::Duration::MAX)).await;
            ClusterError::Timeout { waiting_for: self.waiting_for.borrow().clone() }
        };
        tokio::select! {
            served = self.become_ready() => served,
            error = timeout => Err(error),
            never = self.log_warnings() => match never {},
        }
    }

    async fn log_warnings(&self) -> Infallible {
        loop {
            sleep(FOUNDING_WARNING_INTERVAL).await;
            tracing::warn!("the cluster does not serve yet: {}", *self.waiting_for.borrow());
        }
    }

    async fn become_ready(&self) -> Result<(), ClusterError> {
        self.admin().begin_founding(self.options.growth_source().is_some());
        while self.admin().identity().cluster_id.is_empty() {
            self.try_founding().await?;
        }
        let own = self.admin().identity();
        let outsiders = self.ask(|peer| find_member(&own, peer.node_id).is_none()).await;
        check_directory(self.options, &own, &outsiders)?;
        self.admin().allow_format_rise();
        let has_moved = self.has_left_old_address(&own).await;
        let is_moving = || has_moved && self.find_old_address().is_some();
        let ready = async {
            while is_moving() {
                sleep(STATE_CHECK_INTERVAL).await;
            }
            self.server.ready().await;
        };
        tokio::select! {
            () = ready => growth::check_grown(self.options, self.replicas()),
            Err(error) = self.assist_member(is_moving) => Err(error),
        }
    }

    async fn try_founding(&self) -> Result<(), ClusterError> {
        let node_id = self.options.node_id;
        let address = self.options.address();
        let waiting_for = if self.options.is_joining {
            format!("this node waits for `switchboard node add {node_id} {address}`")
        } else {
            let answers = self.ask(|_| true).await;
            let step = founding::check_new_node(&self.admin().identity(), &answers);
            match step.map_err(|conflict| explain_conflict(self.options, conflict)) {
                Ok(FoundingStep::Wait(waiting_for)) => waiting_for,
                Ok(FoundingStep::DiscardImport) => {
                    let discarded = self.replicas().raft().discard_import().await;
                    return discarded.map_err(|error| ClusterError::Open(Arc::new(error)));
                }
                Ok(FoundingStep::Found) => {
                    self.waiting_for.send_replace("the cluster is being founded".to_owned());
                    match self.init_cluster(self.options.peers.clone()).await {
                        Some(failure) => failure,
                        None => return Ok(()),
                    }
                }
                Err(error @ ClusterError::Disagreement { .. }) => {
                    sleep(DISAGREEMENT_LINGER).await;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        };
        self.wait(waiting_for).await;
        Ok(())
    }

    /// Does for a member what an operator would have to do. Returns only if it can never be ready.
    async fn assist_member(
        &self,
        is_moving: impl Fn() -> bool,
    ) -> Result<Infallible, ClusterError> {
        loop {
            let own = self.admin().identity();
            let members = self.ask(|peer| find_member(&own, peer.node_id).is_some()).await;
            // The others learn only step by step of a node that is being added.
            if !self.options.is_joining {
                check_member(self.options, &own, &members)?;
            }
            let failure = if is_moving() {
                let found = founding::list_answered(&members)
                    .filter(|(peer, it)| it.node_id == peer.node_id)
                    .filter(|(_, it)| it.cluster_id == own.cluster_id);
                let mut moved: Vec<_> = found.map(|(peer, _)| peer.clone()).collect();
                moved.push(NodeInfo { node_id: own.node_id, address: self.options.address() });
                self.init_cluster(moved).await
            } else if self.is_interrupted_founder(&own) {
                self.init_cluster(own.members.iter().map(to_peer).collect()).await
            } else {
                None
            };
            let reason = failure.or_else(|| founding::describe_silent(&members));
            self.wait(reason.unwrap_or_else(|| self.explain_unready())).await;
        }
    }

    fn explain_unready(&self) -> String {
        match self.server.node().peers.alarms().into_iter().next() {
            Some((_, alarm)) => alarm,
            None if let Err(rising) = self.replicas().check_serving() => {
                rising.message().to_owned()
            }
            None => "a shard has no leader, or this node is catching up".to_owned(),
        }
    }

    /// The address at which the cluster calls this node, if it is not that of the options.
    fn find_old_address(&self) -> Option<NodeInfo> {
        let own = self.admin().identity();
        find_member(&own, own.node_id)
            .map(to_peer)
            .filter(|it| it.address != self.options.address())
    }

    /// False if this disk still answers at the old address. That is then another name of this node, or
    /// this directory is a copy, which must not take the place of the original.
    async fn has_left_old_address(&self, own: &IdentifyResponse) -> bool {
        let Some(old) = self.find_old_address() else { return false };
        !self.admin().identify(&old).await.is_ok_and(|it| it.disk_id == own.disk_id)
    }

    /// Founding ends by raising the format. A log that is not applied yet may hide that it did.
    fn is_interrupted_founder(&self, own: &IdentifyResponse) -> bool {
        let replicas = self.replicas();
        let last = replicas.raft().log().group_state(META_GROUP).last;
        let is_first = own.members.first().is_some_and(|first| first.node_id == own.node_id);
        (is_first || !own.import_id.is_empty())
            && !self.options.is_joining
            && last <= replicas.meta().shard().applied()
            && replicas.active_format() <= FORMAT_OLDEST
    }

    /// Returns the reason of a failure. The step can then be repeated.
    async fn init_cluster(&self, peers: Vec<NodeInfo>) -> Option<String> {
        self.admin().init_cluster(peers).await.err().map(|status| status.message().to_owned())
    }

    /// Asks the other peers that `is_chosen` selects.
    async fn ask(&self, is_chosen: impl Fn(&NodeInfo) -> bool) -> Vec<PeerAnswer> {
        let chosen = self.options.peers.iter().filter(|peer| is_chosen(peer));
        self.admin().identify_others(chosen.cloned().collect()).await
    }

    async fn wait(&self, reason: String) {
        self.waiting_for.send_replace(reason);
        sleep(FOUNDING_SURVEY_INTERVAL).await;
    }

    fn admin(&self) -> &Admin {
        self.server.admin()
    }

    fn replicas(&self) -> &Replicas {
        &self.server.node().replicas
    }
}

fn find_member(own: &IdentifyResponse, node_id: u64) -> Option<&Member> {
    own.members.iter().find(|member| member.node_id == node_id)
}

fn to_peer(member: &Member) -> NodeInfo {
    NodeInfo { node_id: member.node_id, address: member.address.clone() }
}

/// Says what the program has to do about a conflict.
fn explain_conflict(options: &ClusterOptions, conflict: PeerConflict) -> ClusterError {
    let node_id = options.node_id;
    let address = options.address();
    match conflict {
        PeerConflict::LostDisk => ClusterError::LostDisk { node_id, address },
        PeerConflict::NotMember => ClusterError::NotMember { node_id, address },
        PeerConflict::Disagreement { node_id, reason } => {
            ClusterError::Disagreement { node_id, reason }
        }
    }
}

/// Checks that the options fit the cluster that the directory belongs to. `outsiders` are the peers
/// that the directory does not know; they may have joined while this node was down.
fn check_directory(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    outsiders: &[PeerAnswer],
) -> Result<(), ClusterError> {
    let node_id = own.node_id;
    if own.members.is_empty() && options.peers.len() > 1 {
        let reason = format!(
            "{} holds a cluster of this node alone. Start it as its only peer, and add the others \
             with `ClusterOptions::join` and `switchboard node add`",
            options.dir.display()
        );
        return Err(ClusterError::Disagreement { node_id, reason });
    }
    if !own.members.is_empty() && check_listed(own, own).is_err() {
        return Err(ClusterError::OtherNode { node_id, dir: options.dir.clone() });
    }
    list_answered(outsiders).try_for_each(|(_, other)| check_same_cluster(own, other))
}

/// Fails if so many members refuse this node that it can be in no majority. Fewer refusals are ignored.
fn check_member(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    members: &[PeerAnswer],
) -> Result<(), ClusterError> {
    let check = |(peer, other): (&NodeInfo, &IdentifyResponse)| {
        let explain = |conflict| explain_conflict(options, conflict);
        check_id(peer, other).map_err(explain)?;
        check_same_cluster(own, other)?;
        if other.cluster_id.is_empty() { Ok(()) } else { check_listed(own, other).map_err(explain) }
    };
    let mut refusals: Vec<_> = list_answered(members).filter_map(|it| check(it).err()).collect();
    let is_hopeless = 2 * refusals.len() >= own.members.len();
    if is_hopeless && let Some(refusal) = refusals.pop() {
        return Err(refusal);
    }
    Ok(())
}

fn check_same_cluster(
    own: &IdentifyResponse,
    other: &IdentifyResponse,
) -> Result<(), ClusterError> {
    if other.cluster_id.is_empty() || other.cluster_id == own.cluster_id {
        return Ok(());
    }
    let reason = "its directory belongs to another cluster".to_owned();
    Err(ClusterError::Disagreement { node_id: other.node_id, reason })
}
