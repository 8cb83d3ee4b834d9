//! Passes each line to the task that serves it.

use std::{io, sync::Arc};

use switchboard_engine::{Directory, directory::Gateway};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinSet, coop::unconstrained},
};
use tokio_util::sync::CancellationToken;

use crate::{
    calls,
    connection::{ConnectionQueues, OpenConnections, PipeConnection},
    inbox::TaskInbox,
    input::InputReads,
    limits::{CALL_BYTES, CONNECTIONS_MAX, RELEASES_MAX, UNFINISHED_BYTES_MAX},
    output::PipeOutput,
    protocol::{
        LineParser, ParsedLine,
        command::{PipeCommand, PipeLogin},
        event::PipeEvent,
    },
    used_numbers::UsedNumbers,
    watch::{OpenWatches, PipeWatch, WatchLine},
};

/// Dropping it aborts all tasks.
pub(crate) struct LineDispatcher {
    directory: Directory,
    gateway: Option<Gateway>,
    window: usize,
    output: Arc<PipeOutput>,
    connections: Arc<OpenConnections>,
    release_turns: Arc<Semaphore>,
    used_numbers: UsedNumbers,
    watches: Arc<OpenWatches>,
    /// One permit for each byte that unfinished lines may still take.
    memory: Arc<Semaphore>,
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
            release_turns: Arc::new(Semaphore::new(RELEASES_MAX)),
            used_numbers: UsedNumbers::default(),
            watches: Arc::default(),
            memory: Arc::new(Semaphore::new(UNFINISHED_BYTES_MAX)),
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
        mut reads: InputReads,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let mut parser = LineParser::default();
        // All reads that wait are parsed before a task runs, so their lines share commits and fetches.
        loop {
            let read = tokio::select! {
                biased;
                Some(finished) = unconstrained(self.tasks.join_next()) => {
                    finished?;
                    continue;
                }
                () = stop.cancelled() => break,
                read = reads.recv() => read.transpose()?,
            };
            let Some(read) = read else {
                if let Some(line) = parser.finish_line() {
                    self.admit(line).await;
                }
                break;
            };
            let mut rest = read.as_slice();
            while let Some(line) = parser.parse_next(&mut rest) {
                self.admit(line).await;
            }
        }
        self.finish_tasks().await
    }

    async fn finish_tasks(&mut self) -> io::Result<()> {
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
                self.connect(connection, login, memory)?
            }
            PipeCommand::Send { connection, message } => {
                if let Some(queues) = self.find_connection(connection)? {
                    queues.update(|queues| queues.add_send(message, memory));
                }
            }
            PipeCommand::Ack { connection, seq, request } => {
                if let Some(queues) = self.find_connection(connection)? {
                    queues.update(|queues| queues.add_ack(seq, request))?;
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
                let directory = self.directory.clone();
                let output = self.output.clone();
                self.tasks.spawn(async move {
                    calls::answer(&directory, request, call, &output).await;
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
            release_turns: self.release_turns.clone(),
            output: self.output.clone(),
        };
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
