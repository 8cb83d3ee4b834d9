//! Has a chat process wake each device whose session has ended with a message unread.
//!
//! ```text
//!  a session ends ─▶ push token, and a message after the epoch? ─▶ RECONNECT_GRACE
//!    ─▶ still offline, and that message wakes a device? ─▶ the chat process of the device
//! ```
//! Every replica makes the first check, which reads only memory. The second may read the disk, so only
//! the reporting node makes it.
//!
//! Only the messages of the session count. The others have caused a wake-up when they were stored. If
//! older ones counted, a device that cannot handle a message would be woken after each connection. The
//! exception is a session that has kept the wake-up of an earlier one away: see [`RecentEnds`].

mod early;
mod recent_ends;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::{
    limits::WAKE_UPS_PER_REPORT_MAX,
    silent_message::wakes_device,
    v1::{DeviceRef, ReportedEntriesRequest},
};
use switchboard_engine::{
    DeviceId, GroupId, PRIMARY_DEVICE, Session,
    internal::{Position, Shard, directory_backend::SessionChange, planted::PlantedBug},
};
use switchboard_node::Replicas;
use switchboard_raft::{AppliedEntry, Group};
use switchboard_wire::encode_device;
use tokio::task::coop::consume_budget;
use tonic::Status;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::{early::EarlyWakeUps, recent_ends::RecentEnds};
use super::report_feed::ReportKind;
use crate::{
    chats::ChatProcesses,
    convert,
    limits::{RECONNECT_GRACE, WAKE_UPS_MAX},
};

/// The sizes of the successive reads of a mailbox. The first is small, because its one message
/// usually shows that the device needs a wake-up.
const PAGE_MESSAGES_MAX: [usize; 3] = [1, 32, 1_024];
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Devices count as woken although their chat process has not confirmed that.
const WAKE_UP_NOT_REPEATED: PlantedBug = PlantedBug("wake-up-not-repeated");

/// A session that may have left a message unread.
#[derive(Clone)]
pub(crate) struct EndedSession {
    /// The device with the push token. For a tab, that is the primary device.
    device: DeviceId,
    /// Only later messages count.
    epoch: u64,
    /// Later messages do not count. This is the last position of the entry that has ended the session.
    ended_at: Position,
    /// The session's gateway, if [`EarlyWakeUps`] of that gateway have considered the same messages.
    gateway: Option<(u32, u64)>,
}

pub(crate) struct WakeUpReports {
    replicas: Arc<Replicas>,
    chats: Arc<ChatProcesses>,
    pub(super) early: EarlyWakeUps,
}

impl ReportKind for WakeUpReports {
    type Report = EndedSession;
    type Memory = RecentEnds;

    const TASK_NAME: &'static str = "wake_up_reports";
    const DROP_COUNTER: &'static str = "switchboard_store_dropped_wake_ups_total";
    const DELAY: Duration = RECONNECT_GRACE;
    const BATCH_MAX: usize = WAKE_UPS_PER_REPORT_MAX;
    const BACKLOG: usize = 2 * WAKE_UPS_PER_REPORT_MAX;
    const STALL_MAX: Duration = Duration::from_secs(60);
    const QUEUED_MAX: usize = WAKE_UPS_MAX;

    fn build_progress_request(group: GroupId) -> ReportedEntriesRequest {
        ReportedEntriesRequest { group, is_about_wake_ups: true }
    }

    fn find_reports(
        recent: &mut RecentEnds,
        replica: &Group,
        entry: &AppliedEntry,
    ) -> Vec<EndedSession> {
        recent.forget_old(entry.stamp_ms);
        let mut ended = Vec::new();
        for (change, sessions) in entry.replies().iter().flat_map(SessionChange::find_all) {
            if matches!(change, SessionChange::Released | SessionChange::Replaced) {
                let find = |session| EndedSession::find(replica.shard(), session, entry, recent);
                ended.extend(sessions.iter().filter_map(find));
            }
        }
        ended
    }

    async fn is_taken_by(&self, address: &str) -> Result<bool, Status> {
        self.chats.wake_up(address, Vec::new()).await
    }

    async fn send(&self, mut addresses: Vec<String>, sessions: Vec<EndedSession>) -> bool {
        let mut devices = Vec::new();
        for session in sessions {
            if self.needs_wake_up(&session).await {
                devices.push(encode_device(session.device));
            }
            consume_budget().await;
        }
        while !devices.is_empty() && !addresses.is_empty() {
            let parts = divide_by_chat(std::mem::take(&mut devices), &addresses);
            let mut calls = Vec::new();
            for (address, part) in &parts {
                calls.push(self.chats.wake_up(address, part.clone()));
            }
            let answers = join_all(calls).await;
            for ((address, part), answer) in parts.into_iter().zip(answers) {
                if !matches!(answer, Ok(true)) && !WAKE_UP_NOT_REPEATED.is_planted() {
                    tracing::debug!(address, ?answer, "wake-ups were not confirmed");
                    addresses.retain(|other| *other != address);
                    devices.extend(part);
                }
            }
        }
        devices.is_empty()
    }
}

impl WakeUpReports {
    pub(crate) fn new(replicas: &Arc<Replicas>, chats: &Arc<ChatProcesses>) -> Self {
        Self { replicas: replicas.clone(), chats: chats.clone(), early: EarlyWakeUps::default() }
    }

    /// Also true if this node cannot tell, for example because the user has moved to another cell. The
    /// chat process wakes no device that is connected, or whose mailbox is empty.
    async fn needs_wake_up(&self, ended: &EndedSession) -> bool {
        let user = &ended.device.user;
        // After a split, this is not the replica that has applied the entry.
        let Some(replica) = self.replicas.shard_for(user) else { return true };
        let shard = replica.shard();
        if shard.last_position().index() < ended.ended_at.index() || replica.is_learner() {
            return true;
        }
        if ended.gateway.is_some_and(|it| self.early.include(replica.id(), it, ended.ended_at)) {
            return false;
        }
        let is_live = |it: &Session| !self.replicas.has_ended(it.gateway_id, it.incarnation);
        if shard.sessions_for(&ended.device).iter().any(is_live) {
            return false;
        }
        ended.has_unread_message(&replica).await || !replica.has_data_of(user)
    }
}

impl EndedSession {
    /// `None` if the end of `session` needs no wake-up, as far as the shard's memory shows.
    fn find(
        shard: &Shard,
        session: &Session,
        entry: &AppliedEntry,
        recent: &mut RecentEnds,
    ) -> Option<Self> {
        let mut device = find_device_to_wake(shard, session)?;
        let inherited = recent.find_epoch(&device, session.connected_at_ms);
        let epoch = inherited.map_or(session.epoch, |epoch| epoch.min(session.epoch));
        let generation = shard.last_position().generation();
        let ended_at = Position::new(generation, entry.log_id.index, u16::MAX)?;
        if !may_have_unread_message(shard, &device, session, epoch, ended_at) {
            return None;
        }
        // A slice would keep the whole entry in memory.
        device.user = Bytes::copy_from_slice(&device.user);
        recent.insert(device.clone(), epoch, shard.calendar().to_unix_ms(entry.stamp_ms));
        let gateway = (epoch == session.epoch).then_some((session.gateway_id, session.incarnation));
        Some(Self { device, epoch, ended_at, gateway })
    }

    /// Like [`Self::find`], for a session of an ended gateway that has not been released yet.
    pub(super) fn find_hidden(replica: &Group, session: &Session) -> Option<Self> {
        let shard = replica.shard();
        let device = find_device_to_wake(shard, session)?;
        let ended_at = shard.last_position();
        if !may_have_unread_message(shard, &device, session, session.epoch, ended_at) {
            return None;
        }
        Some(Self { device, epoch: session.epoch, ended_at, gateway: None })
    }

    /// True if a message of the session waits that wakes a device. Also true if there are too many
    /// messages to read, or if one cannot be read.
    async fn has_unread_message(&self, replica: &Group) -> bool {
        let shard = replica.shard();
        let user = &self.device.user;
        // Applied log time stands still in an idle shard, while messages expire.
        let now_ms = replica.known_time_ms().unwrap_or(0);
        let mut after_seq = self.epoch;
        for messages_max in PAGE_MESSAGES_MAX {
            let device = self.device.clone();
            let read =
                shard.fetch_for_client(device, after_seq, messages_max, PAGE_BYTES_MAX, now_ms);
            let Ok(page) = read.await else { return true };
            for stored in page.messages {
                if stored.seq > self.ended_at.get() {
                    return false;
                }
                after_seq = stored.seq;
                let is_muted = shard.is_muted(user, &stored.from.user);
                if wakes_device(&convert::message(stored, Bytes::new(), is_muted), user) {
                    return true;
                }
            }
            if !page.more {
                return false;
            }
        }
        true
    }
}

/// `None` if that device has no push token.
fn find_device_to_wake(shard: &Shard, session: &Session) -> Option<DeviceId> {
    let mut device = session.device.clone();
    if shard.push_token(&device).is_none() {
        if !is_tab(shard, &device) {
            return None;
        }
        device.device = PRIMARY_DEVICE;
        shard.push_token(&device)?;
    }
    Some(device)
}

/// True if `device` has got a message between `epoch` and `ended_at`, and the login of `session` is
/// still valid. The shard may have stored later messages by now.
fn may_have_unread_message(
    shard: &Shard,
    device: &DeviceId,
    session: &Session,
    epoch: u64,
    ended_at: Position,
) -> bool {
    shard.find_seq_after(device, epoch).is_some_and(|seq| seq <= ended_at.get())
        && !shard.is_revoked(device, session.connected_at_ms)
}

/// A tab either has a session for the primary device, because it was resumed, or has disappeared.
fn is_tab(shard: &Shard, device: &DeviceId) -> bool {
    if device.device == PRIMARY_DEVICE {
        return false;
    }
    let primary = DeviceId::new(device.user.clone(), PRIMARY_DEVICE);
    shard.sessions_for(&primary).iter().any(|session| session.device == *device)
        || !shard.locate(&device.user).devices.contains(&device.device)
}

/// Each chat process has its own rate limit. So every node chooses the same one for a device, and the
/// end of a process moves only the devices that it had.
fn divide_by_chat(
    devices: Vec<DeviceRef>,
    addresses: &[String],
) -> BTreeMap<String, Vec<DeviceRef>> {
    let mut parts = BTreeMap::<String, Vec<DeviceRef>>::new();
    for device in devices {
        let seed = xxh3_64(&device.user) ^ u64::from(device.device);
        let weigh = |address: &&String| xxh3_64_with_seed(address.as_bytes(), seed);
        if let Some(address) = addresses.iter().max_by_key(weigh) {
            parts.entry(address.clone()).or_default().push(device);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_keeps_its_chat_process_when_another_one_ends() {
        let device = |number| DeviceRef { user: format!("user-{number}").into(), device: 1 };
        let devices = Vec::from_iter((0..300).map(device));
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let before = divide_by_chat(devices.clone(), &addresses);
        assert!(addresses.iter().all(|address| before[address].len() > 50));
        let after = divide_by_chat(devices, &addresses[1..]);
        for address in &addresses[1..] {
            assert!(before[address].iter().all(|device| after[address].contains(device)));
        }
    }
}
