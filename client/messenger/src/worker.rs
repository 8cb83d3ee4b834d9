//! The task that owns the runtime of a device. It collects the inputs and calls of each
//! transaction, and passes on what follows from it.

mod state;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use switchboard_core::{
    limits::INPUTS_PER_TRANSACTION_MAX,
    runtime::{Input, Runtime, RuntimeEvent},
};
use switchboard_device::{Device, Event};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use self::state::unix_ms;
pub(crate) use self::state::{QueuedCall, WorkerState};
use crate::update::Update;

/// See the module documentation.
pub(crate) struct Worker {
    device: Device,
    events: mpsc::Receiver<Event>,
    calls: mpsc::Receiver<QueuedCall>,
    responses: mpsc::UnboundedReceiver<Input>,
    /// Unbounded, because the messenger makes few requests, and each gets one response.
    response_sender: mpsc::UnboundedSender<Input>,
    updates: mpsc::Sender<Update>,
    /// Updates that wait for room in the channel to the application. While any wait, no event is
    /// taken from the device.
    queued: VecDeque<Update>,
    /// For the sender of queued files. It is also told when another process may have queued one.
    is_online: watch::Sender<bool>,
    /// Dropped after the database is closed.
    stop: watch::Receiver<()>,
}

impl Worker {
    pub(crate) fn new(
        device: Device,
        events: mpsc::Receiver<Event>,
        calls: mpsc::Receiver<QueuedCall>,
        updates: mpsc::Sender<Update>,
        is_online: watch::Sender<bool>,
        stop: watch::Receiver<()>,
    ) -> Self {
        let (response_sender, responses) = mpsc::unbounded_channel();
        let queued = VecDeque::new();
        Self { device, events, calls, responses, response_sender, updates, queued, is_online, stop }
    }

    /// Runs until the device is shut down, or until the application has dropped its handles.
    pub(crate) async fn run(mut self, state: WorkerState) {
        self.run_transactions(state).await;
        for update in self.queued.drain(..) {
            if self.updates.try_send(update).is_err() {
                break;
            }
        }
        self.device.shutdown().await;
    }

    async fn run_transactions(&mut self, mut state: WorkerState) {
        while let Some((inputs, calls)) = self.collect(&state.runtime).await {
            let was_retrying = state.runtime.is_retrying();
            let handled = tokio::task::spawn_blocking(move || (state.handle(inputs, calls), state));
            // Fails only if the thread has panicked.
            let Ok((result, same_state)) = handled.await else { return };
            state = same_state;
            match result {
                Ok(effects) => {
                    let responses = self.response_sender.clone();
                    let on_input = move |input| drop(responses.send(input));
                    let events = self.device.with_protocol(|it| effects.execute(it, &on_input));
                    if events.contains(&RuntimeEvent::Changed) {
                        self.is_online.send_modify(|_| {});
                    }
                    self.queued.extend(events.into_iter().filter_map(Update::from_runtime));
                }
                Err(_) if self.updates.is_closed() => return,
                Err(_) if was_retrying || self.is_failure_queued() => {}
                Err(error) => {
                    let reason = error.to_string();
                    tracing::warn!(reason, "cannot store messages: trying again");
                    self.queued.push_back(Update::StorageFailed { reason });
                }
            }
        }
    }

    fn is_failure_queued(&self) -> bool {
        matches!(self.queued.back(), Some(Update::StorageFailed { .. }))
    }

    /// Passes updates to the application until a transaction is due. Returns `None` if the worker
    /// has to stop.
    async fn collect(&mut self, runtime: &Runtime) -> Option<(Vec<Input>, Vec<QueuedCall>)> {
        let mut inputs = Vec::new();
        let mut calls = Vec::new();
        let is_retrying = runtime.is_retrying();
        let mut timer = std::pin::pin!(sleep(runtime.wake_after(unix_ms())));
        loop {
            let has_updates = !self.queued.is_empty();
            let queued = &mut self.queued;
            let updates = &self.updates;
            let pass_update = async {
                let permit = updates.reserve().await.ok()?;
                queued.pop_front().map(|update| permit.send(update))
            };
            tokio::select! {
                event = self.events.recv(), if !has_updates && !is_retrying => {
                    inputs.push(self.take_event(event?));
                }
                call = self.calls.recv() => calls.push(call?),
                Some(response) = self.responses.recv(), if !is_retrying => inputs.push(response),
                passed = pass_update, if has_updates => {
                    passed?;
                    continue;
                }
                _ = self.stop.changed() => return None,
                () = &mut timer => {}
            }
            break;
        }
        // All waiting inputs and calls share one transaction, because each one costs a sync.
        let takes_events = !is_retrying && self.queued.is_empty();
        while inputs.len() + calls.len() < INPUTS_PER_TRANSACTION_MAX {
            if let Ok(response) = self.responses.try_recv() {
                inputs.push(response);
            } else if let Ok(call) = self.calls.try_recv() {
                calls.push(call);
            } else if takes_events && let Ok(event) = self.events.try_recv() {
                inputs.push(self.take_event(event));
            } else {
                break;
            }
        }
        Some((inputs, calls))
    }

    fn take_event(&mut self, event: Event) -> Input {
        if matches!(event, Event::Online { .. } | Event::Offline { .. }) {
            self.is_online.send_replace(matches!(event, Event::Online { .. }));
        }
        self.queued.extend(Update::from_connection(&event));
        self.device.to_input(event)
    }
}
