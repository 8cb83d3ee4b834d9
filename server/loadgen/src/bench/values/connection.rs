//! A connection of the Redis protocol that many tasks use at the same time.

use std::io;

use switchboard_process::redis_protocol::{RedisReply, RedisTransport, read_reply, write_command};
use thiserror::Error;
use tokio::io::{AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};

use crate::limits::LOAD_IN_FLIGHT_MAX;

/// `bench values` skips larger replies. Also the size of its buffer for reading.
const VALUES_REPLY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Error)]
pub(super) enum VisitorError {
    #[error("the server answered: {0}")]
    Refused(String),
    #[error("the connection has ended, or the server does not speak the Redis protocol")]
    Disconnected,
    #[error("a value is missing or wrong")]
    WrongValue,
}

impl VisitorError {
    /// The status under which a report counts the request.
    pub(super) fn status(&self) -> &'static str {
        match self {
            Self::Refused(_) => "ERROR_REPLY",
            Self::Disconnected => "DISCONNECTED",
            Self::WrongValue => "WRONG_VALUE",
        }
    }
}

/// Commands that are sent with no others between them.
struct CommandGroup {
    encoded: Vec<u8>,
    commands: usize,
    /// Gets the first error, or else the last reply.
    caller: oneshot::Sender<RedisReply>,
}

/// The connection closes when this handle is dropped.
pub(super) struct MultiplexedConnection {
    unsent: mpsc::Sender<CommandGroup>,
}

impl MultiplexedConnection {
    pub(super) fn start(transport: Box<dyn RedisTransport>) -> Self {
        let (input, output) = tokio::io::split(transport);
        let (unsent, unsent_receiver) = mpsc::channel(LOAD_IN_FLIGHT_MAX);
        let (in_flight, in_flight_receiver) = mpsc::channel(LOAD_IN_FLIGHT_MAX);
        tokio::spawn(async move {
            // The end of either half drops both channels, which fails all calls.
            tokio::select! {
                _ = send_commands(output, unsent_receiver, in_flight) => {}
                _ = receive_replies(input, in_flight_receiver) => {}
            }
        });
        Self { unsent }
    }

    pub(super) async fn call(
        &self,
        command: &str,
        arguments: &[&str],
    ) -> Result<RedisReply, VisitorError> {
        let mut encoded = Vec::new();
        write_command(&mut encoded, command, arguments);
        self.exchange(encoded, 1).await
    }

    /// Sends `commands` between `MULTI` and `EXEC`. Each has its name, and then its arguments.
    pub(super) async fn transact(&self, commands: &[&[&str]]) -> Result<(), VisitorError> {
        let mut encoded = Vec::new();
        write_command::<&str>(&mut encoded, "MULTI", &[]);
        for words in commands {
            write_command(&mut encoded, words[0], &words[1..]);
        }
        write_command::<&str>(&mut encoded, "EXEC", &[]);
        self.exchange(encoded, commands.len() + 2).await.map(drop)
    }

    async fn exchange(
        &self,
        encoded: Vec<u8>,
        commands: usize,
    ) -> Result<RedisReply, VisitorError> {
        let (caller, reply) = oneshot::channel();
        let group = CommandGroup { encoded, commands, caller };
        self.unsent.send(group).await.map_err(|_| VisitorError::Disconnected)?;
        match reply.await {
            Ok(RedisReply::Error(text)) => Err(VisitorError::Refused(text)),
            Ok(reply) => Ok(reply),
            Err(_) => Err(VisitorError::Disconnected),
        }
    }
}

async fn send_commands(
    mut output: WriteHalf<Box<dyn RedisTransport>>,
    mut unsent: mpsc::Receiver<CommandGroup>,
    in_flight: mpsc::Sender<CommandGroup>,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    while let Some(first) = unsent.recv().await {
        // Other callers that are ready run first, so that one write has the commands of all.
        tokio::task::yield_now().await;
        let mut next = Some(first);
        while let Some(group) = next {
            buffer.extend_from_slice(&group.encoded);
            in_flight.try_send(group).map_err(|_| io::Error::other("too many calls in flight"))?;
            next = unsent.try_recv().ok();
        }
        output.write_all(&buffer).await?;
        output.flush().await?;
        buffer.clear();
    }
    Ok(())
}

async fn receive_replies(
    input: ReadHalf<Box<dyn RedisTransport>>,
    mut in_flight: mpsc::Receiver<CommandGroup>,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(VALUES_REPLY_BYTES_MAX, input);
    let bytes_max = VALUES_REPLY_BYTES_MAX as u64;
    while let Some(group) = in_flight.recv().await {
        let mut reply = read_reply(&mut input, bytes_max).await?;
        for _ in 1..group.commands {
            let next = read_reply(&mut input, bytes_max).await?;
            if !matches!(reply, RedisReply::Error(_)) {
                reply = next;
            }
        }
        // Fails only if the caller has stopped waiting.
        let _ = group.caller.send(reply);
    }
    Ok(())
}
