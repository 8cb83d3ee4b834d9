//! The watched users of a client, with their latest sessions. Does no I/O.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::{
    limits::WATCH_USERS_MAX,
    v1::{WatchPresenceRequest, WatchPresenceResponse, watch_presence_response::EndedGateway},
};
use switchboard_engine::{
    DirectoryError,
    directory::DeviceSession,
    internal::directory_backend::{ChangedUsers, UserMark, WatchIndex},
};
use switchboard_transport::RequestQueue;
use tokio::time::Instant;

use super::look_up_queue::{LookUpJob, LookUpQueue};
use crate::{client::Client, remote_directory::look_ups::NamedSession};

/// The pause before watched users are offered again to a node that had no room for them.
const REFUSED_USERS_PAUSE: Duration = Duration::from_secs(5);
/// Ended gateways that a stream of watches remembers. Each is needed only until all nodes know it.
const ENDED_GATEWAYS_MAX: usize = 16_384;

/// What all watches of one user share.
#[derive(Default)]
struct SharedUser {
    sessions: Box<[NamedSession]>,
    /// The subscriptions up to this one were marked for `sessions`.
    marked_up_to: u64,
    /// True once the current stream has named the user. Only later look-ups can miss no change.
    is_followed: bool,
}

/// The highest incarnation of each gateway that the stream has reported as ended. The leader of a
/// shard may learn of an end later than the node of the stream.
#[derive(Default)]
struct EndedGateways(HashMap<u32, u64>);

impl EndedGateways {
    /// Returns false if the end was known.
    fn add(&mut self, EndedGateway { gateway_id, incarnation }: EndedGateway) -> bool {
        if self.0.len() == ENDED_GATEWAYS_MAX {
            self.0.clear();
        }
        let is_new = self.0.get(&gateway_id).is_none_or(|known| *known < incarnation);
        if is_new {
            self.0.insert(gateway_id, incarnation);
        }
        is_new
    }

    fn has_ended(&self, NamedSession { session, .. }: &NamedSession) -> bool {
        self.0.get(&session.gateway_id).is_some_and(|ended| session.incarnation <= *ended)
    }
}

/// What belongs to one stream.
#[derive(Default)]
struct PresenceStreamState {
    /// Users that the node has to add if they are watched, and otherwise to remove.
    unsent: BTreeSet<Bytes>,
    /// Users for which the node had no room, and when they are sent again.
    refused: Option<(BTreeSet<Bytes>, Instant)>,
    ended_gateways: EndedGateways,
}

pub(super) struct PresenceTable {
    client: Client,
    index: WatchIndex<Arc<ChangedUsers>, SharedUser>,
    /// `None` between streams.
    stream: Option<PresenceStreamState>,
    pub(super) look_ups: LookUpQueue,
    /// The watches that have yet to be woken.
    marked: Vec<Arc<ChangedUsers>>,
    is_closed: bool,
}

impl PresenceTable {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            index: WatchIndex::default(),
            stream: None,
            look_ups: LookUpQueue::default(),
            marked: Vec::new(),
            is_closed: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    pub(super) fn check_open(&self) -> Result<(), DirectoryError> {
        if self.is_closed { Err(DirectoryError::Closed) } else { Ok(()) }
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.fail_all(DirectoryError::Closed);
    }

    pub(super) fn take_marked_watches(&mut self) -> Vec<Arc<ChangedUsers>> {
        std::mem::take(&mut self.marked)
    }

    pub(super) fn subscribe(
        &mut self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        self.check_open()?;
        let subscription = self.index.subscribe(users, changes)?;
        for (user, watched) in users.iter().filter_map(|user| self.index.get(user)) {
            if watched.state.is_followed {
                // The stream may lag, but the first report has to see every call that has returned.
                self.look_ups.push(user, self.client.lane_of(user));
            } else if let Some(stream) = &mut self.stream {
                stream.unsent.insert(user.clone());
            }
        }
        Ok(subscription)
    }

    pub(super) fn unsubscribe(&mut self, users: &[(Bytes, u64)]) {
        for (user, subscription) in users {
            if self.index.remove(user, *subscription)
                && let Some(stream) = &mut self.stream
            {
                stream.unsent.insert(user.clone());
            }
        }
    }

    pub(super) fn read_sessions(&self, user: &Bytes) -> Vec<DeviceSession> {
        let sessions = self.index.get(user).into_iter().flat_map(|(_, it)| &it.state.sessions);
        sessions.cloned().map(DeviceSession::from).collect()
    }

    pub(super) fn begin_stream(&mut self) {
        let unsent = self.index.iter_mut().map(|(user, _)| user.clone()).collect();
        self.stream = Some(PresenceStreamState { unsent, ..PresenceStreamState::default() });
    }

    pub(super) fn end_stream(&mut self) {
        if self.stream.take().is_some() {
            self.index.iter_mut().for_each(|(_, watched)| watched.state.is_followed = false);
        }
    }

    pub(super) fn note_response(&mut self, response: WatchPresenceResponse, now: Instant) {
        for user in &response.changed_users {
            if let Some((user, watched)) = self.index.get_mut(user) {
                watched.state.is_followed = true;
                self.look_ups.push(user, self.client.lane_of(user));
            }
        }
        self.note_refusals(&response.refused_users, response.users_max, now);

        let Some(PresenceStreamState { ended_gateways, .. }) = &mut self.stream else { return };
        let mut has_new_end = false;
        for ended in response.ended_gateways {
            has_new_end |= ended_gateways.add(ended);
        }
        if !has_new_end && !response.has_gap {
            return;
        }
        for (user, watched) in self.index.iter_mut() {
            let has_ended = watched.state.sessions.iter().any(|it| ended_gateways.has_ended(it));
            if watched.state.is_followed && (response.has_gap || has_ended) {
                self.look_ups.push(user, self.client.lane_of(user));
            }
        }
    }

    /// A new watch gives refused users up. One that has come from another node keeps them.
    fn note_refusals(&mut self, users: &[Bytes], users_max: u64, now: Instant) {
        let Some(stream) = &mut self.stream else { return };
        if let Some((refused, _)) = stream.refused.take_if(|(_, retry_at)| *retry_at <= now) {
            stream.unsent.extend(refused);
        }
        if users.is_empty() {
            return;
        }
        let retry_at = now + REFUSED_USERS_PAUSE;
        let (refused, _) = stream.refused.get_or_insert((BTreeSet::new(), retry_at));
        let mark = UserMark::Failed(Arc::new(DirectoryError::TooManyWatchedUsers { users_max }));
        for user in users {
            if let Some((user, watched)) = self.index.get_mut(user) {
                refused.insert(user.clone());
                watched.state.is_followed = false;
                watched.state.marked_up_to = 0;
                watched.mark(user, .., &mark, &mut self.marked);
            }
        }
    }

    pub(super) fn start_look_ups(&mut self) -> Vec<LookUpJob> {
        // A user that is not followed is located when the stream names it.
        let is_followed =
            |user: &Bytes| self.index.get(user).is_some_and(|(_, it)| it.state.is_followed);
        self.look_ups.start_jobs(self.index.last_subscription(), is_followed)
    }

    pub(super) fn note_sessions(&mut self, job: &LookUpJob, mut sessions: Vec<NamedSession>) {
        if let Some(stream) = &self.stream {
            sessions.retain(|session| !stream.ended_gateways.has_ended(session));
        }
        // During an election, even the list may lack a gateway that has just registered.
        if sessions.iter().any(|session| session.gateway.is_none()) {
            self.look_ups.pause(job, None);
        } else {
            self.look_ups.finish(job);
        }
        let Some((user, watched)) = self.index.get_mut(&job.user) else { return };
        if *watched.state.sessions != *sessions {
            watched.state.sessions = sessions.into();
            watched.state.marked_up_to = 0;
        }
        let unmarked = watched.state.marked_up_to + 1..=job.last_subscription;
        watched.mark(user, unmarked, &UserMark::Changed, &mut self.marked);
        watched.state.marked_up_to = job.last_subscription;
    }

    pub(super) fn fail_look_up(&mut self, job: &LookUpJob, error: DirectoryError) {
        self.look_ups.pause(job, None);
        if let Some((user, watched)) = self.index.get_mut(&job.user) {
            watched.state.marked_up_to = 0;
            watched.mark(user, .., &UserMark::Failed(Arc::new(error)), &mut self.marked);
        }
    }

    pub(super) fn fail_all(&mut self, error: DirectoryError) {
        let mark = UserMark::Failed(Arc::new(error));
        for (user, watched) in self.index.iter_mut() {
            watched.state.marked_up_to = 0;
            watched.mark(user, .., &mark, &mut self.marked);
        }
    }
}

impl RequestQueue for PresenceTable {
    type Request = WatchPresenceRequest;

    fn has_request(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| !stream.unsent.is_empty())
    }

    fn next_request(&mut self) -> Option<WatchPresenceRequest> {
        let unsent = &mut self.stream.as_mut()?.unsent;
        if unsent.is_empty() {
            return None;
        }
        let users = std::iter::from_fn(|| unsent.pop_first()).take(WATCH_USERS_MAX);
        let (added_users, removed_users) = users.partition(|user| self.index.get(user).is_some());
        Some(WatchPresenceRequest { added_users, removed_users })
    }
}
