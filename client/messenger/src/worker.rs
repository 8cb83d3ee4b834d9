//! The task that owns the runtime of a device. It collects the inputs and calls of each
//! transaction, runs the transaction in the database, and passes on what follows from it.

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use switchboard_core::{
    MessengerState,
    limits::INPUTS_PER_TRANSACTION_MAX,
    runtime::{Call, CallOutput, Effects, Input, Runtime, RuntimeEvent},
};
use switchboard_device::{Device, Event};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use crate::{
    database::{Database, DatabaseError, DatabaseKey, complete},
    error::MessengerError,
    update::Update,
};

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

type OnDone = Box<dyn FnOnce(Result<(&MessengerState, CallOutput), MessengerError>) + Send>;

/// A call of the application.
pub(crate) struct QueuedCall {
    /// `None` if the application only reads. It still needs a transaction, which loads the changes
    /// of other processes.
    pub(crate) call: Option<Call>,
    pub(crate) done: OnDone,
}

/// The state of the device, and where it is stored.
pub(crate) struct WorkerState {
    runtime: Runtime,
    database: Database,
}

impl WorkerState {
    pub(crate) fn open(
        path: &Path,
        key: &DatabaseKey,
        user: &[u8],
        device: u16,
    ) -> Result<Self, MessengerError> {
        let mut database = Database::open(path, key)?;
        database.begin()?;
        let runtime = complete(Runtime::open(&database.store(), user, device, unix_ms()))?;
        database.commit()?;
        let stored = runtime.state();
        if stored.user() != user || (device != 0 && stored.device() != device) {
            let user = stored.user().escape_ascii().to_string();
            return Err(MessengerError::OtherDevice { user, device: stored.device() });
        }
        Ok(Self { runtime, database })
    }

    pub(crate) fn device(&self) -> u16 {
        self.runtime.state().device()
    }

    /// Handles inputs and calls in one transaction, and answers the calls.
    fn handle(
        &mut self,
        mut inputs: Vec<Input>,
        queued: Vec<QueuedCall>,
    ) -> Result<Effects, DatabaseError> {
        let callers = queued.into_iter().map(|it| ((it.call.is_some(), it.done), it.call));
        let (callers, calls): (Vec<_>, Vec<_>) = callers.unzip();
        let results = self.database.begin().and_then(|is_changed| {
            let inputs = std::mem::take(&mut inputs);
            let calls = calls.into_iter().flatten();
            let results = complete(self.runtime.transact(
                &self.database.store(),
                inputs,
                calls.collect(),
                is_changed,
                unix_ms(),
            ))?;
            self.database.commit()?;
            Ok(results)
        });
        let mut results = match results {
            Ok(results) => results.into_iter(),
            Err(error) => {
                self.database.roll_back();
                self.runtime.roll_back(inputs);
                for (_, done) in callers {
                    done(Err(MessengerError::NotStored { reason: error.to_string() }));
                }
                return Err(error);
            }
        };
        for (has_call, done) in callers {
            let result =
                if has_call { results.next() } else { None }.unwrap_or_else(|| Ok(<_>::default()));
            done(
                result
                    .map(|output| (self.runtime.state(), output))
                    .map_err(MessengerError::from_call),
            );
        }
        Ok(self.runtime.commit())
    }
}

/// The time of the system. A wrong clock affects only signals and the times that users see.
fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
