//! Passes each line to the task that serves it.

use std::{collections::BTreeMap, io, sync::Arc};

use switchboard_engine::{Directory, DirectoryError, directory::Gateway};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinSet, coop::unconstrained},
};
use tokio_util::sync::CancellationToken;

use crate::{
    connection::{CallTurns, OpenConnections, PipeConnection},
    connection_queues::{AckFollowUp, ConnectionQueues},
    delayed_acks::DelayedAcks,
    inbox::TaskInbox,
    input::PipeInput,
    limits::{CALL_BYTES, CONNECTIONS_MAX, UNFINISHED_BYTES_MAX},
    missed_deadlines::take_notices,
    output::PipeOutput,
    protocol::{
        LineParser, ParsedLine,
        command::{DirectoryCall, PipeCommand, PipeLogin, PipeMessage},
        event::{PipeCaller, PipeEvent, to_unix_ms},
    },
    watch::{OpenWatches, PipeWatch, WatchLine},
};

/// The ranges of connection numbers that are remembered. A gateway with a counter needs few.
const USED_RANGES_MAX: usize = 65_536;

/// Dropping it aborts all tasks.
pub(crate) struct LineDispatcher {
    directory: Directory,
    gateway: Option<Gateway>,
    window: usize,
    output: Arc<PipeOutput>,
    connections: Arc<OpenConnections>,
    delayed_acks: Arc<DelayedAcks>,
    turns: Arc<CallTurns>,
    used_numbers: UsedNumbers,
    watches: Arc<OpenWatches>,
    /// One permit for each byte that unfinished lines may still take.
    memory: Arc<Semaphore>,
    /// Cancelled when no more lines are read.
    closing: CancellationToken,
    tasks: JoinSet<()>,
}

impl LineDispatcher {
    pub(crate) fn new(
        directory: Directory,
        gateway: Option<Gateway>,
        window: usize,
        output: Arc<PipeOutput>,
    ) -> Self {
        Self {
            directory,
            gateway,
            window,
            output,
            connections: Arc::default(),
            delayed_acks: Arc::default(),
            turns: Arc::default(),
            used_numbers: UsedNumbers::default(),
            watches: Arc::default(),
            memory: Arc::new(Semaphore::new(UNFINISHED_BYTES_MAX)),
            closing: CancellationToken::new(),
            tasks: JoinSet::new(),
        }
    }

    pub(crate) fn connections(&self) -> Arc<OpenConnections> {
        self.connections.clone()
    }

    /// Serves lines until the input ends or `stop` is cancelled. Then it finishes the lines that it
    /// has taken, and closes all connections. Fails if the input does, or if a task has panicked.
    pub(crate) async fn run(
        &mut self,
        input: PipeInput,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let delayed_acks = self.delayed_acks.clone();
        tokio::select! {
            biased;
            served = self.serve_lines(input, stop) => served?,
            never = unconstrained(delayed_acks.run()) => match never {},
        }
        self.finish_tasks().await
    }

    async fn serve_lines(
        &mut self,
        mut input: PipeInput,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let mut parser = LineParser::default();
        // All input that waits is parsed before a task runs, so its lines share commits and fetches.
        loop {
            let mut unparsed = tokio::select! {
                biased;
                Some(finished) = unconstrained(self.tasks.join_next()) => {
                    finished?;
                    continue;
                }
                () = stop.cancelled() => break,
                read = input.read() => read?,
            };
            if unparsed.is_empty() {
                if let Some(line) = parser.finish_line() {
                    self.admit(line).await;
                }
                break;
            }
            while let Some(line) = parser.parse_next(&mut unparsed) {
                self.admit(line).await;
            }
        }
        Ok(())
    }

    async fn finish_tasks(&mut self) -> io::Result<()> {
        self.closing.cancel();
        for queues in self.connections.lock().values() {
            queues.update(ConnectionQueues::close);
        }
        for queue in self.watches.lock().values() {
            queue.update(|queue| queue.is_closing = true);
        }
        while let Some(finished) = self.tasks.join_next().await {
            finished?;
        }
        Ok(())
    }

    /// Returns when no task uses the directory any more.
    pub(crate) async fn abort_tasks(mut self) {
        self.tasks.shutdown().await;
    }

    async fn admit(&mut self, line: ParsedLine) {
        self.output.wait_for_answer_room().await;
        let memory = self.memory.clone().acquire_many_owned((line.bytes + CALL_BYTES) as u32);
        let memory = unconstrained(memory).await.expect("the semaphore is never closed");
        if let Err(reason) = line.command.and_then(|command| self.dispatch(command, memory)) {
            self.output.push(&PipeEvent::Error { origin: &line.origin, reason: &reason });
        }
    }

    /// The error is the reason why the line is wrong.
    fn dispatch(
        &mut self,
        command: PipeCommand,
        memory: OwnedSemaphorePermit,
    ) -> Result<(), String> {
        match command {
            PipeCommand::Connect { connection, login } => {
                // The claim may replace a connection whose acks wait.
                self.delayed_acks.make_due();
                self.connect(connection, login, memory)?;
            }
            PipeCommand::Send { connection, message } => {
                if let Some(queues) = self.find_connection(connection)? {
                    queues.update(|queues| queues.add_send(message, memory));
                }
            }
            PipeCommand::Ack { connection, target, request } => {
                if let Some(queues) = self.find_connection(connection)? {
                    match queues.access(|it| it.add_ack(target, request, memory, self.window)) {
                        AckFollowUp::WakeTask => queues.wake(),
                        AckFollowUp::StartDelay => self.delayed_acks.add(queues),
                        AckFollowUp::Nothing => {}
                    }
                }
            }
            PipeCommand::Close { connection } => {
                if let Some(queues) = self.find_connection(connection)? {
                    queues.update(ConnectionQueues::close);
                }
            }
            PipeCommand::Watch { request, users } => {
                self.change_watch(request, WatchLine { users: Some(users), memory });
            }
            PipeCommand::Unwatch { request } => {
                self.change_watch(request, WatchLine { users: None, memory });
            }
            PipeCommand::Health { request } => {
                let is_ready = self.require_gateway()?.has_lease();
                self.output.push(&PipeEvent::Health { request, is_ready });
            }
            PipeCommand::Call { request, call } => {
                if matches!(call, DirectoryCall::Revoke { .. } | DirectoryCall::Devices { .. }) {
                    self.delayed_acks.make_due();
                }
                let directory = self.directory.clone();
                let output = self.output.clone();
                let closing = self.closing.clone();
                self.tasks.spawn(async move {
                    answer_call(&directory, request, call, &output, &closing).await;
                    drop(memory);
                });
            }
        }
        Ok(())
    }

    fn require_gateway(&self) -> Result<&Gateway, &'static str> {
        self.gateway.as_ref().ok_or("no gateway is registered: start the directory with --name")
    }

    fn connect(
        &mut self,
        number: u64,
        login: Box<PipeLogin>,
        memory: OwnedSemaphorePermit,
    ) -> Result<(), String> {
        let gateway = self.require_gateway()?.clone();
        let mut connections = self.connections.lock();
        if connections.contains_key(&number) {
            return Err(format!("the connection {number} is open already: use a new number"));
        }
        if connections.len() == CONNECTIONS_MAX {
            return Err(format!("too many connections: the limit is {CONNECTIONS_MAX}"));
        }
        self.used_numbers.insert(number);
        let connection = PipeConnection {
            number,
            window: self.window,
            queues: connections.entry(number).or_default().clone(),
            all: self.connections.clone(),
            turns: self.turns.clone(),
            output: self.output.clone(),
        };
        if login.is_shared {
            connection.queues.access(ConnectionQueues::mark_as_tab);
        }
        self.tasks.spawn(connection.run(gateway, login, memory));
        Ok(())
    }

    /// Returns `None` if the connection has ended. The gateway may not have read that yet.
    fn find_connection(
        &self,
        number: u64,
    ) -> Result<Option<Arc<TaskInbox<ConnectionQueues>>>, String> {
        let queues = self.connections.lock().get(&number).cloned();
        if queues.is_none() && !self.used_numbers.contains(number) {
            return Err(format!("unknown connection {number}: write its `connect` first"));
        }
        Ok(queues)
    }

    fn change_watch(&mut self, request: u64, line: WatchLine) {
        let mut watches = self.watches.lock();
        let is_new = !watches.contains_key(&request);
        let queue = watches.entry(request).or_default();
        queue.update(|queue| queue.lines.push_back(line));
        if is_new {
            let watch = PipeWatch {
                request,
                directory: self.directory.clone(),
                queue: queue.clone(),
                all: self.watches.clone(),
                output: self.output.clone(),
            };
            self.tasks.spawn(watch.run());
        }
    }
}

/// Makes a call that needs no connection, and writes its one answer.
async fn answer_call(
    directory: &Directory,
    request: u64,
    call: DirectoryCall,
    output: &PipeOutput,
    closing: &CancellationToken,
) {
    if let Err(error) = try_answer_call(directory, request, call, output, closing).await {
        output.push(&PipeEvent::failure(PipeCaller::Request(request), None, error.into()));
    }
}

async fn try_answer_call(
    directory: &Directory,
    request: u64,
    call: DirectoryCall,
    output: &PipeOutput,
    closing: &CancellationToken,
) -> Result<(), DirectoryError> {
    match call {
        DirectoryCall::Send { from, message } => {
            let PipeMessage { id, to, body, options } = message;
            let caller = PipeCaller::Request(request);
            let answer = match directory.send_with(from, id.number, to, body, options).await {
                Ok(outcome) => PipeEvent::sent(caller, &id, outcome),
                Err(error) => PipeEvent::failure(caller, Some(&id.as_given), error.into()),
            };
            output.push(&answer);
        }
        DirectoryCall::TakeExpired { options } => {
            let missed = take_notices(directory, options, closing).await?;
            let expired = missed.iter().map(Into::into).collect();
            output.push(&PipeEvent::Expired { request, expired });
        }
        DirectoryCall::AckExpired { receipts } => {
            directory.ack_expired(receipts).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::Locate { user } => {
            let sessions = directory.locate(user).await?;
            let sessions = sessions.iter().map(Into::into).collect();
            output.push(&PipeEvent::Located { request, sessions });
        }
        DirectoryCall::Devices { user } => {
            let devices = directory.devices(user).await?.iter().map(Into::into).collect();
            output.push(&PipeEvent::Devices { request, devices });
        }
        DirectoryCall::Revoke { devices } => {
            let revoked_at_ms = to_unix_ms(directory.revoke(devices).await?);
            output.push(&PipeEvent::Revoked { request, revoked_at_ms });
        }
        DirectoryCall::RemoveDevice { device } => {
            directory.remove_device(device).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::Erase { user } => {
            directory.erase(user).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::SetPolicy { user, policy } => {
            directory.set_policy(user, policy).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::SetSenderRule { user, sender, rule } => {
            directory.set_sender_rule(user, sender, rule).await?;
            output.push(&PipeEvent::Done { request });
        }
    }
    Ok(())
}

/// Tells a connection that has ended from one that has never existed.
///
/// A set of numbers. At its limit, it also gains numbers that were not added, but it loses none.
#[derive(Default)]
struct UsedNumbers {
    /// The last number of each range, by its first.
    ranges: BTreeMap<u64, u64>,
}

impl UsedNumbers {
    fn contains(&self, number: u64) -> bool {
        self.ranges.range(..=number).next_back().is_some_and(|(_, last)| number <= *last)
    }

    fn insert(&mut self, number: u64) {
        match self.ranges.range_mut(..=number).next_back() {
            Some((_, last)) if number <= last.saturating_add(1) => *last = number.max(*last),
            _ => _ = self.ranges.insert(number, number),
        }
        if self.ranges.len() > USED_RANGES_MAX
            && let Some((first, _)) = self.ranges.pop_first()
            && let Some((_, last)) = self.ranges.pop_first()
        {
            self.ranges.insert(first, last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_needs_one_range_and_scattered_numbers_stay_within_the_limit() {
        let mut used = UsedNumbers::default();
        (1..=100).for_each(|number| used.insert(number));
        assert_eq!(used.ranges.len(), 1);
        assert!(!used.contains(0) && !used.contains(101));

        let mut scattered = (0..USED_RANGES_MAX as u64 + 10).map(|count| u64::MAX - 2 * count);
        scattered.clone().for_each(|number| used.insert(number));
        assert_eq!(used.ranges.len(), USED_RANGES_MAX);
        assert!(scattered.all(|number| used.contains(number)));
        assert!(!used.contains(u64::MAX - 1));
    }
}
