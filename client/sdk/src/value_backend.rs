//! Sends the calls of `AsyncValues` to the store.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_api::reasons;
use switchboard_api::v1::{
    self, ItemStatus, ValueWrite,
    methods::{ValueCollectionService, ValueService},
    value_write::Expiry,
};
use switchboard_engine::{
    AsyncValueWatch, ExpiredValue, ExpiryReceipt, Value, ValueError, ValueEvent,
    internal::{
        BackendFuture, Command, TakeRequest, ValueBackend, ValueKey, ValueReply,
        limits::VALUE_PAGE_MAX, unknown_outcome, value_event, value_watch,
    },
};
use switchboard_wire as wire;
use tokio_util::sync::DropGuard;

use crate::{
    core::{CallTarget, ClientCore, OutgoingCall},
    error::{self, Error},
    expiries,
    retries::RetryPolicy::WhenSlow,
};

pub(crate) struct RemoteBackend {
    pub(crate) core: Arc<ClientCore>,
    /// Keeps the background tasks running after the last `Client` is dropped.
    pub(crate) _stop: Arc<DropGuard>,
}

impl RemoteBackend {
    async fn read(
        &self,
        key: ValueKey,
        update_conflicts: Option<u32>,
    ) -> Result<Option<(Value, Duration)>, ValueError> {
        let keys = vec![wire::encode_key(&key)];
        let request = v1::GetValuesRequest { keys, update_conflicts, ..Default::default() };
        let call = self.core.call_shard_leader(ValueService::Get, WhenSlow, request, |request| {
            request.keys[0].routing_key()
        });
        let result = call.await.map_err(refusal)?.results.pop();
        let answered = result.filter(|result| result.status() == ItemStatus::Ok);
        let answered = answered.ok_or_else(|| refusal(error::no_leader_of_value()))?;
        let Some(stored) = answered.value else { return Ok(None) };
        let left = Duration::from_millis(stored.ttl_ms);
        Ok(Some((wire::decode_value(&key, stored)?, left)))
    }

    fn read_value(
        &self,
        key: ValueKey,
        update_conflicts: Option<u32>,
    ) -> BackendFuture<'_, Option<Value>> {
        Box::pin(async move { Ok(self.read(key, update_conflicts).await?.map(|(value, _)| value)) })
    }

    async fn commit(&self, command: Command) -> Result<ValueReply, ValueError> {
        let unknown_write =
            || refusal(Error::rejected("VALUE_WRITE", "the protocol lacks this write"));
        let call = build_call(&command).ok_or_else(unknown_write)?;
        let first = command.value_writes().first().ok_or_else(unknown_write)?;
        let target = CallTarget::ShardLeader(first.key.routing_key());
        let outcome = self.core.call_for_outcome(WhenSlow, call, target).await;
        let error = match outcome.result {
            Ok(response) => {
                let mut response: v1::WriteValuesResponse = response.into_typed();
                let result = response.results.pop().unwrap_or_default();
                if let Some(reply) = wire::decode_reply(result) {
                    let memory_bytes_max = reply.number.unsigned_abs();
                    reply.check_outcome(&command.copy_value_namespace(), memory_bytes_max)?;
                    return Ok(reply);
                }
                explain_status(result)
            }
            Err(error) => error,
        };
        Err(match error {
            Error::Rejected { .. } | Error::Retryable { .. } if !outcome.has_lost_attempt => {
                refusal(error)
            }
            Error::Rejected { message, .. }
            | Error::Retryable { message, .. }
            | Error::OutcomeUnknown { message } => {
                unknown_outcome(Error::OutcomeUnknown { message }.to_string())
            }
        })
    }
}

/// Reads a page of values. The values of one user are read at the leader of that user's shard.
pub(crate) async fn scan_page(
    core: &ClientCore,
    request: v1::ScanValuesRequest,
) -> Result<v1::ScanValuesResponse, Error> {
    if user_of_scan(&request).is_empty() {
        return core.call_any_node(ValueService::Scan, WhenSlow, request).await;
    }
    core.call_shard_leader(ValueService::Scan, WhenSlow, request, user_of_scan).await
}

fn user_of_scan(request: &v1::ScanValuesRequest) -> &[u8] {
    request.prefix.as_ref().map_or(&[], |prefix| &prefix.user)
}

fn refusal(error: Error) -> ValueError {
    ValueError::Cluster(Box::new(error))
}

/// The error of a change that spans several shards. Only a rejection is known to have had no effect.
fn explain_partial_change(error: Error) -> ValueError {
    if error.is_rejected() { refusal(error) } else { unknown_outcome(error.to_string()) }
}

/// The error for a write without an outcome.
fn explain_status(result: v1::write_values_response::Result) -> Error {
    let reason = result.status().as_str_name();
    let message = result.refusal().unwrap_or_default().to_owned();
    match result.status() {
        ItemStatus::Overloaded => error::retryable(reason, message),
        ItemStatus::Invalid | ItemStatus::TooLarge => {
            Error::rejected(reason, "the shard does not accept this write")
        }
        _ => Error::OutcomeUnknown { message },
    }
}

fn build_call(command: &Command) -> Option<OutgoingCall> {
    Some(if let Command::WriteBatch(batch) = command {
        let writes = replace_zero_expiries(wire::encode_batch(batch)?);
        OutgoingCall::unary::<ValueCollectionService::Apply>(
            v1::ApplyValuesRequest { writes }.into(),
        )
    } else {
        let writes = replace_zero_expiries(wire::encode_writes(command.value_writes())?);
        OutgoingCall::unary::<ValueService::Write>(v1::WriteValuesRequest { writes }.into())
    })
}

/// The protocol refuses an expiry of 0. Any other time in the past has the same effect.
fn replace_zero_expiries(mut writes: Vec<ValueWrite>) -> Vec<ValueWrite> {
    for write in &mut writes {
        if matches!(write.expiry, Some(Expiry::TtlMs(0) | Expiry::ExpiresAtMs(0))) {
            write.expiry = Some(Expiry::ExpiresAtMs(1));
        }
    }
    writes
}

fn decode_event(response: v1::WatchValuesResponse) -> Option<ValueEvent> {
    let change = wire::decode_change(response.change())?;
    response.value.map(|value| value_event(change, value.key.into(), value.version))
}

impl ValueBackend for RemoteBackend {
    fn get_now(&self, _: &ValueKey) -> Option<Option<Value>> {
        None
    }

    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>> {
        self.read_value(key, None)
    }

    fn get_with_ttl(&self, key: ValueKey) -> BackendFuture<'_, Option<(Value, Duration)>> {
        Box::pin(self.read(key, None))
    }

    fn get_for_update(&self, key: ValueKey, conflicts: u32) -> BackendFuture<'_, Option<Value>> {
        self.read_value(key, Some(conflicts))
    }

    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        Box::pin(self.commit(command))
    }

    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>> {
        Box::pin(async move {
            let (user, namespace, _) = prefix.parts();
            let mut after = after.map(Bytes::from);
            let mut values = Vec::new();
            while values.len() < max {
                let limit = (max - values.len()).min(VALUE_PAGE_MAX) as u32;
                let prefix = Some(wire::encode_key(&prefix));
                let request = v1::ScanValuesRequest { prefix, after, limit, without_data: false };
                let page = scan_page(&self.core, request).await.map_err(refusal)?;
                for stored in page.values {
                    let key = ValueKey::new(user, namespace, &stored.key)?;
                    values.push(wire::decode_value(&key, stored)?);
                }
                after = page.next_after;
                if after.is_none() {
                    break;
                }
            }
            Ok(values)
        })
    }

    fn count(&self, scope: ValueKey) -> BackendFuture<'_, u64> {
        let v1::ValueRef { namespace, user, .. } = wire::encode_key(&scope);
        let request = v1::CountValuesRequest { namespace, user };
        let call = self.core.call_any_node(ValueCollectionService::Count, WhenSlow, request);
        Box::pin(async { Ok(call.await.map_err(refusal)?.count) })
    }

    fn list_namespaces(&self, scope: ValueKey) -> BackendFuture<'_, Vec<Vec<u8>>> {
        let user = wire::encode_key(&scope).user;
        Box::pin(async move {
            let mut namespaces = Vec::new();
            let mut after = None;
            loop {
                let request = v1::ListNamespacesRequest { user: user.clone(), after };
                let rpc = ValueCollectionService::ListNamespaces;
                let page =
                    self.core.call_any_node(rpc, WhenSlow, request).await.map_err(refusal)?;
                namespaces.extend(page.namespaces.into_iter().map(Vec::from));
                after = page.next_after;
                if after.is_none() {
                    return Ok(namespaces);
                }
            }
        })
    }

    fn set_expiry_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
    ) -> BackendFuture<'_, ()> {
        let call = expiries::keep(&self.core, wire::encode_rule(namespace, lifetime));
        Box::pin(async { call.await.map_err(explain_partial_change) })
    }

    fn take_expired(&self, request: TakeRequest) -> BackendFuture<'_, Vec<ExpiredValue>> {
        Box::pin(async move {
            let namespace = &request.namespace;
            let taken = expiries::take(&self.core, wire::encode_take(&request)).await;
            let taken = taken.map_err(|error| match &error {
                Error::Rejected { reason, .. } if reason == reasons::NO_EXPIRY_RULE => {
                    wire::not_keeping_expired(namespace)
                }
                _ => refusal(error),
            })?;
            taken.into_iter().map(|message| wire::decode_expired(namespace, message)).collect()
        })
    }

    fn ack_expired(&self, namespace: Bytes, receipts: Vec<ExpiryReceipt>) -> BackendFuture<'_, ()> {
        let call = expiries::ack(&self.core, wire::encode_ack(namespace, receipts));
        Box::pin(async { call.await.map_err(explain_partial_change) })
    }

    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch> {
        let prefix = Some(wire::encode_key(&prefix));
        let request = v1::WatchValuesRequest { prefix, ..Default::default() };
        Box::pin(async move {
            let opening = self.core.watch_at_any_node(ValueService::Watch, request);
            let mut responses = opening.await.map_err(refusal)?;
            let started = responses.next().await.transpose();
            started.map_err(|status| refusal(error::from_status(&status)))?;
            // An error is always the last response.
            let events =
                responses.filter_map(|response| ready(response.ok().and_then(decode_event)));
            Ok(value_watch(events))
        })
    }
}
