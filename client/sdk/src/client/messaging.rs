//! The calls of gateways and chat processes: sessions, mailboxes, users and access lists.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::{
    limits,
    v1::{
        self, DeviceRef, ItemStatus, Read, ack_request, ack_response, change_access_request,
        change_access_response, charge_request, charge_response, check_access_request,
        check_access_response, claim_request, claim_response, enqueue_request, enqueue_response,
        erase_response, forget_push_token_request, forget_push_token_response, locate_response,
        methods::{
            AccessService, KeyService, MailboxService, ReportService, SessionService, UserService,
        },
        release_request, release_response, revoke_response, stat_request, stat_response,
        unregister_request, unregister_response,
    },
    validate,
};
use switchboard_transport::new_request_id;
use tokio::{sync::oneshot, time::timeout};

use super::Client;
use crate::{
    Error, Lane, LocatedView, SessionWatch,
    batch::{NodeBatch, ResultMerge, enqueue_with_retries, locate_users, split_by_node, user_of},
    nodes::NodeClient,
    queue::{BatchTicket, EnqueueCall, ItemResults},
    retries::RetryPolicy::{AfterFailure, IfNotExecuted, WhenSlow},
};

/// The result of [`Client::locate`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocatedUsers {
    /// One result for each user, in the order of the call.
    pub results: Vec<locate_response::Result>,
    /// An upper bound on the age of the data; 0 for LEASE and LINEARIZABLE.
    pub staleness_ms: u64,
}

/// Sessions and devices of users; see `SessionService`.
impl Client {
    /// Records that devices are connected to a gateway. See `SessionService.Claim`.
    pub async fn claim(
        &self,
        gateway_id: u32,
        incarnation: u64,
        items: Vec<claim_request::Item>,
    ) -> Result<Vec<claim_response::Result>, Error> {
        self.core.clone().claim((gateway_id, incarnation), items).await
    }

    /// Ends sessions. A session that was claimed again has another epoch and does not end. See
    /// `SessionService.Release`.
    pub async fn release(
        &self,
        items: Vec<release_request::Item>,
    ) -> Result<Vec<release_response::Result>, Error> {
        self.core.clone().release(items).await
    }

    /// Removes devices with their sessions and mailboxes. See `SessionService.Unregister`.
    pub async fn unregister(
        &self,
        items: Vec<unregister_request::Item>,
    ) -> Result<Vec<unregister_response::Result>, Error> {
        self.unregister_with_id(items, new_request_id()).await
    }

    pub(crate) async fn unregister_with_id(
        &self,
        items: Vec<unregister_request::Item>,
        request_id: Bytes,
    ) -> Result<Vec<unregister_response::Result>, Error> {
        self.core
            .call_by_node(
                SessionService::Unregister,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::UnregisterRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Forgets push tokens that their push service no longer knows. See
    /// `SessionService.ForgetPushToken`.
    pub async fn forget_push_token(
        &self,
        items: Vec<forget_push_token_request::Item>,
    ) -> Result<Vec<forget_push_token_response::Result>, Error> {
        let request_id = new_request_id();
        self.core
            .call_by_node(
                SessionService::ForgetPushToken,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::ForgetPushTokenRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Returns the live sessions and registered devices of users. See `SessionService.Locate`.
    ///
    /// Users whose node does not answer get the status `UNAVAILABLE` or `OVERLOADED`. For a LOCAL
    /// read, the client first asks every other node once for these users.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub async fn locate(&self, users: Vec<Bytes>, read: Read) -> Result<LocatedUsers, Error> {
        let view = self.locate_view(&users, read).await?;
        let results = view.users().zip(&users).map(|(user, name)| user.to_result(name)).collect();
        Ok(LocatedUsers { results, staleness_ms: view.staleness_ms() })
    }

    /// Like [`Self::locate`], but allocates nothing for a user, and has the names of the gateways.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// use switchboard_api::v1::Read;
    ///
    /// let located = client.locate_view(&["alice", "bob"], Read::Lease).await?;
    /// for user in located.users() {
    ///     println!("{:?}", user.status());
    ///     for (device, session) in user.sessions() {
    ///         println!("device {device} is at {:?}", user.gateway_name(&session));
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub async fn locate_view(
        &self,
        users: &[impl AsRef<[u8]>],
        read: Read,
    ) -> Result<LocatedView, Error> {
        validate::at_most("users", users.len(), limits::ITEMS_PER_BATCH_MAX)?;
        let names = Vec::from_iter(users.iter().map(AsRef::as_ref));
        Ok(locate_users(&self.core, &names, read).await)
    }

    /// Asks the leaders of shards what has happened to a gateway's sessions. Does not retry, and leaves
    /// out the shards without an answer, such as those of other cells. See `GatewayEventService.Changes`.
    pub async fn session_changes(
        &self,
        request: v1::SessionChangesRequest,
    ) -> v1::SessionChangesResponse {
        let routes = self.core.routes();
        let mut by_node = BTreeMap::new();
        for shard in &request.shards {
            if let Some(node) = routes.for_own_shard(shard.shard) {
                let (_, shards) =
                    by_node.entry(node.health.address()).or_insert((node, Vec::new()));
                shards.push(*shard);
            }
        }
        let mut calls = Vec::new();
        for (node, shards) in by_node.into_values() {
            for shards in shards.chunks(limits::ITEMS_PER_BATCH_MAX) {
                let request = v1::SessionChangesRequest { shards: shards.to_vec(), ..request };
                calls.push(ask_for_changes(node, request, self.core.attempt_timeout()));
            }
        }
        let mut shards = Vec::new();
        for response in join_all(calls).await.into_iter().flatten() {
            shards.extend(response.shards);
        }
        v1::SessionChangesResponse { shards }
    }

    /// Watches the sessions of some users or of one gateway. The watch starts now, or resumes where
    /// an earlier watch ended. See `SessionService.Watch`.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub fn watch_sessions(&self, request: v1::WatchRequest) -> Result<SessionWatch, Error> {
        validate::at_most("users", request.users.len(), limits::WATCH_USERS_MAX)?;
        Ok(SessionWatch::start(self.core.clone(), request))
    }
}

/// Messages and mailboxes; see `MailboxService`.
impl Client {
    /// Stores messages and looks up their recipients' sessions in one step. Items for one shard are
    /// stored in the order given. If an item has `is_from_user`, a chat process then pushes the
    /// messages to normal gateways, and wakes up offline devices.
    ///
    /// Items without an answer are sent again with the same message id. This happens while a shard
    /// has no leader, for example. If such an item was already stored, its result is `DUPLICATE`.
    /// An item whose final result is `UNAVAILABLE` may have been stored: send it again with the
    /// same message id.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 items or 4 MiB.
    pub async fn enqueue(
        &self,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        if !self.has_other_cells() {
            return self.enqueue_in_lane(Lane::HOME, items).await;
        }
        check_size(&items)?;
        let count = items.len();
        let lanes = self.by_lane(items.into_iter().enumerate(), |(_, it)| user_of(it.to.as_ref()));
        let mut merge = ResultMerge::new(count, lanes.len());
        let calls = lanes.into_iter().map(|(lane, items)| async move {
            let (positions, items): (Vec<_>, Vec<_>) = items.into_iter().unzip();
            (positions, self.enqueue_in_lane(lane, items).await)
        });
        for (positions, results) in join_all(calls).await {
            merge.add(&positions, results?);
        }
        Ok(merge.finish(|| EnqueueCall::failed_item(ItemStatus::Unavailable)))
    }

    async fn enqueue_in_lane(
        &self,
        lane: Lane,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        self.core.check_runtime()?;
        let budget = self.core.retry_budgets.get(lane);
        let shard_map = self.core.shard_map();
        let send = |items| self.enqueue_once(items);
        let has_failed_over = |since| self.core.routes().has_failed_over(lane, since);
        enqueue_with_retries(items, &self.core.options, &budget, shard_map, has_failed_over, send)
            .await
    }

    async fn enqueue_once(
        &self,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        if items.iter().any(|item| item.is_from_user) {
            return self.core.clone().enqueue_and_announce(items).await;
        }
        let (sender, receiver) = oneshot::channel();
        self.enqueue_then(items, |results| {
            // The receiver is gone if the caller has stopped waiting.
            let _ = sender.send(results);
        })?;
        let dropped = |_| Error::OutcomeUnknown { message: "the client was dropped".into() };
        receiver.await.map_err(dropped)
    }

    /// Like [`Client::enqueue`], for callers with many batches in flight. Does not retry. The items
    /// are queued before this method returns, so each node receives those of one lane in call order.
    ///
    /// `done` is called exactly once, with one result for each item. It runs on a task of the
    /// client, in the order in which the node answers, and must not block. If the items are refused
    /// at once, `done` is called before this function returns.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 items or 4 MiB. In this case, `done` is not called.
    pub fn enqueue_then(
        &self,
        items: Vec<enqueue_request::Item>,
        done: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) -> Result<(), Error> {
        check_size(&items)?;
        let routes = self.core.routes();
        let mut batches = split_by_node(&routes, items, 0, |item| user_of(item.to.as_ref()));
        match batches.len() {
            0 => done(Vec::new()),
            1 => {
                let NodeBatch { node, items, .. } = batches.remove(0);
                enqueue_on_stream(&node, items, done);
            }
            _ => {
                let count = batches.iter().map(|batch| batch.items.len()).sum();
                let merge = ResultMerge::new(count, batches.len());
                let pending = Arc::new(Mutex::new(Some((merge, done))));
                for NodeBatch { node, items, positions } in batches {
                    let pending = pending.clone();
                    let on_results = move |results| {
                        let mut guard = pending.lock();
                        let is_complete =
                            guard.as_mut().is_some_and(|(merge, _)| merge.add(&positions, results));
                        let complete = if is_complete { guard.take() } else { None };
                        drop(guard);
                        if let Some((merge, done)) = complete {
                            let missing = || EnqueueCall::failed_item(ItemStatus::Unavailable);
                            done(merge.finish(missing));
                        }
                    };
                    enqueue_on_stream(&node, items, on_results);
                }
            }
        }
        Ok(())
    }

    /// Groups items by their current node and lane, for callers that want the
    /// results of each node without waiting for the other nodes. The items of one user stay
    /// together and in order.
    pub fn by_node<T>(&self, items: Vec<T>, user: impl Fn(&T) -> &[u8]) -> Vec<Vec<T>> {
        let routes = self.core.routes();
        if routes.has_one_destination() && !items.is_empty() {
            return vec![items];
        }
        let batches = split_by_node(&routes, items, 0, user);
        batches.into_iter().map(|batch| batch.items).collect()
    }

    /// Returns a page of waiting messages. See `MailboxService.Fetch`.
    pub async fn fetch(&self, request: v1::FetchRequest) -> Result<v1::FetchResponse, Error> {
        self.core
            .call_shard_leader(MailboxService::Fetch, WhenSlow, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }

    /// Removes messages from mailboxes. See `MailboxService.Ack`.
    pub async fn ack(
        &self,
        items: Vec<ack_request::Item>,
    ) -> Result<Vec<ack_response::Result>, Error> {
        self.ack_within(items, Duration::ZERO).await
    }

    /// Like [`Client::ack`], but cheaper for the store: each removal waits up to `wait_max`, and at most
    /// a second, to share a log entry with the next write to its shard.
    pub async fn ack_within(
        &self,
        items: Vec<ack_request::Item>,
        wait_max: Duration,
    ) -> Result<Vec<ack_response::Result>, Error> {
        self.core.clone().ack(wait_max, items).await
    }

    /// Returns the state of mailboxes. See `MailboxService.Stat`.
    pub async fn stat(
        &self,
        items: Vec<stat_request::Item>,
    ) -> Result<Vec<stat_response::Result>, Error> {
        self.core
            .call_by_node(
                MailboxService::Stat,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::StatRequest { items, asks_leader: false },
            )
            .await
    }

    /// Empties a mailbox, for operators. See `MailboxService.Purge`.
    pub async fn purge(
        &self,
        device: DeviceRef,
        reason: impl Into<String>,
    ) -> Result<v1::PurgeResponse, Error> {
        let request = v1::PurgeRequest {
            device: Some(device),
            reason: reason.into(),
            request_id: new_request_id(),
        };
        self.core
            .call_shard_leader(MailboxService::Purge, IfNotExecuted, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }
}

/// The logins, devices and public keys of users; see `UserService` and `KeyService`.
impl Client {
    /// Revokes all login tokens issued to these devices so far, and ends the devices' connections.
    /// Device 0 stands for all devices of a user. See `UserService.Revoke`.
    ///
    /// ```no_run
    /// use switchboard_api::v1::{DeviceRef, ItemStatus};
    /// # async fn revoke(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// let everywhere = DeviceRef { user: "alice".into(), device: 0 };
    /// let results = client.revoke(vec![everywhere]).await?;
    /// assert_eq!(results[0].status(), ItemStatus::Ok, "no gateway serves alice any more");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn revoke(
        &self,
        devices: Vec<DeviceRef>,
    ) -> Result<Vec<revoke_response::Result>, Error> {
        self.revoke_with_id(devices, new_request_id()).await
    }

    pub(crate) async fn revoke_with_id(
        &self,
        devices: Vec<DeviceRef>,
        request_id: Bytes,
    ) -> Result<Vec<revoke_response::Result>, Error> {
        self.core
            .call_by_node(
                UserService::Revoke,
                AfterFailure,
                devices,
                |device| user_of(Some(device)),
                |devices| v1::RevokeRequest { devices, request_id: request_id.clone() },
            )
            .await
    }

    /// Removes all stored data of users, and revokes their login tokens. See `UserService.Erase`.
    pub async fn erase(&self, users: Vec<Bytes>) -> Result<Vec<erase_response::Result>, Error> {
        self.erase_with_id(users, new_request_id()).await
    }

    pub(crate) async fn erase_with_id(
        &self,
        users: Vec<Bytes>,
        request_id: Bytes,
    ) -> Result<Vec<erase_response::Result>, Error> {
        self.core
            .call_by_node(
                UserService::Erase,
                AfterFailure,
                users,
                |user| user,
                |users| v1::EraseRequest { users, request_id: request_id.clone() },
            )
            .await
    }

    /// Replaces the published keys of a device, or the list of its user's devices, or both. See
    /// `KeyService.Publish`.
    pub async fn publish_keys(
        &self,
        request: v1::PublishKeysRequest,
    ) -> Result<v1::PublishKeysResponse, Error> {
        let request = v1::PublishKeysRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(KeyService::Publish, AfterFailure, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }

    /// Returns one key for each device of a user. See `KeyService.Claim`.
    pub async fn claim_keys(
        &self,
        request: v1::ClaimKeysRequest,
    ) -> Result<v1::ClaimKeysResponse, Error> {
        self.core
            .call_shard_leader(KeyService::Claim, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Returns the signed list of a user's devices. See `KeyService.Devices`.
    pub async fn devices(&self, request: v1::DevicesRequest) -> Result<v1::DevicesResponse, Error> {
        self.core
            .call_shard_leader(KeyService::Devices, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Removes a device of a user. See `KeyService.Remove`.
    pub async fn remove_device(
        &self,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, Error> {
        let request = v1::RemoveDeviceRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(KeyService::Remove, AfterFailure, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }
}

/// Access lists, budgets and reports; see `AccessService` and `ReportService`.
impl Client {
    /// Changes the access lists and settings of users. See `AccessService.Change`.
    pub async fn change_access(
        &self,
        items: Vec<change_access_request::Item>,
    ) -> Result<Vec<change_access_response::Result>, Error> {
        self.change_access_with_id(items, new_request_id()).await
    }

    /// Like [`Self::change_access`], for a caller who repeats the call with its own `request_id`.
    pub async fn change_access_with_id(
        &self,
        items: Vec<change_access_request::Item>,
        request_id: Bytes,
    ) -> Result<Vec<change_access_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Change,
                AfterFailure,
                items,
                |item| &item.user,
                |items| v1::ChangeAccessRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Returns a user's settings and a page of the list. See `AccessService.Get`.
    pub async fn get_access(
        &self,
        request: v1::GetAccessRequest,
    ) -> Result<v1::GetAccessResponse, Error> {
        self.core
            .call_shard_leader(AccessService::Get, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Says whether senders may reach users. See `AccessService.Check`.
    pub async fn check_access(
        &self,
        items: Vec<check_access_request::Item>,
    ) -> Result<Vec<check_access_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Check,
                WhenSlow,
                items,
                |item| &item.user,
                |items| v1::CheckAccessRequest { items },
            )
            .await
    }

    /// Charges the budgets of users, at most once. See `AccessService.Charge`.
    pub async fn charge(
        &self,
        items: Vec<charge_request::Item>,
    ) -> Result<Vec<charge_response::Result>, Error> {
        // Ordinary messages cause charges. A charge is never repeated, so it needs no mark.
        self.core
            .call_by_node(
                AccessService::Charge,
                IfNotExecuted,
                items,
                |item| &item.user,
                |items| v1::ChargeRequest { items, request_id: Bytes::new() },
            )
            .await
    }

    /// Checks and stores a report. See `ReportService.Submit`.
    pub async fn submit_report(
        &self,
        report: v1::Report,
    ) -> Result<v1::SubmitReportResponse, Error> {
        self.submit_report_with_id(report, new_request_id()).await
    }

    /// Like [`Self::submit_report`], for a caller who repeats the call with its own `request_id`.
    pub async fn submit_report_with_id(
        &self,
        report: v1::Report,
        request_id: Bytes,
    ) -> Result<v1::SubmitReportResponse, Error> {
        let request = v1::SubmitReportRequest { report: Some(report), request_id };
        self.core
            .call_shard_leader(ReportService::Submit, WhenSlow, request, |request| {
                request.report.as_ref().map_or(&[], |it| &it.reporter)
            })
            .await
    }

    /// Returns a page of the reports of one shard. See `ReportService.List`.
    pub async fn list_reports(
        &self,
        request: v1::ListReportsRequest,
    ) -> Result<v1::ListReportsResponse, Error> {
        self.core.call_any_node(ReportService::List, WhenSlow, request).await
    }

    /// Removes a report that has been handled. See `ReportService.Remove`.
    pub async fn remove_report(
        &self,
        request: v1::RemoveReportRequest,
    ) -> Result<v1::RemoveReportResponse, Error> {
        let request = v1::RemoveReportRequest { request_id: or_new(request.request_id), ..request };
        self.core
            .call_shard_leader(ReportService::Remove, WhenSlow, request, |request| {
                &request.reporter
            })
            .await
    }
}

async fn ask_for_changes(
    node: &NodeClient,
    request: v1::SessionChangesRequest,
    wait_max: Duration,
) -> Option<v1::SessionChangesResponse> {
    match timeout(wait_max, node.gateway_events().changes(request)).await {
        Ok(Ok(response)) => return Some(response.into_inner()),
        Ok(Err(status)) => node.health.note_failure(&status),
        Err(_) => node.health.avoid_and_refresh_shard_map(),
    }
    None
}

/// If the node's queue refuses the items, `done` is called before this returns.
fn enqueue_on_stream(
    node: &NodeClient,
    items: Vec<enqueue_request::Item>,
    done: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
) {
    let count = items.len();
    let size = EnqueueCall::size_of(&items);
    let write = |batch: &mut Vec<_>| {
        if batch.is_empty() { *batch = items } else { batch.extend(items) }
    };
    let done = move |ticket: BatchTicket<ItemResults<_>>| match ticket.take_results() {
        Ok(results) => done(results),
        Err(error) => done(vec![EnqueueCall::failed_item(error.item_status()); count]),
    };
    if let Err((error, done)) = node.enqueue_queue().push_then((), size, write, done) {
        done(BatchTicket::refused(error));
    }
}

/// The caller's `request_id`, or else a new one.
fn or_new(request_id: Bytes) -> Bytes {
    if request_id.is_empty() { new_request_id() } else { request_id }
}

fn check_size(items: &[enqueue_request::Item]) -> Result<(), Error> {
    validate::items(items.len())?;
    validate::request_bytes(items.iter().map(EnqueueCall::item_bytes).sum())?;
    Ok(())
}
