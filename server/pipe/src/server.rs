//! The life of a pipe: registers the gateway, serves lines, and gives up the sessions.

use std::{io, num::NonZero, os::fd::OwnedFd, sync::Arc, time::Duration};

use switchboard_engine::{Directory, DirectoryError, directory::Gateway};
use thiserror::Error;
use tokio::runtime::{Runtime, RuntimeFlavor};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    dispatcher::LineDispatcher,
    input::PipeInput,
    limits::{STALL_TIMEOUT, WINDOW_DEFAULT},
    output::PipeOutput,
    protocol::event::PipeEvent,
};

/// How long lines may stay unread after the parent has died.
const ORPHAN_STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a pipe has ended early.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum PipeError {
    /// The store has refused the gateway, or has not answered.
    #[error("cannot register the gateway: {0}")]
    Register(#[source] DirectoryError),
    /// The parent has stopped reading.
    #[error(
        "the parent process has read nothing for {0:?}, so its sessions are given up: read the \
         output in a thread or task that never waits for a device"
    )]
    Stalled(Duration),
    /// The input or the output has failed.
    #[error("the pipe has failed: {0}")]
    Io(#[from] io::Error),
}

/// Serves a directory to the process at the other end of a pipe.
#[derive(Debug)]
#[non_exhaustive]
pub struct PipeServer {
    /// The directory that the lines call.
    pub directory: Directory,
    /// Without a name, no gateway is registered, and the pipe has no connections.
    pub gateway_name: Option<String>,
    /// The messages that a connection hands out ahead of their acknowledgements.
    pub window: NonZero<u16>,
    /// How long the parent may leave its lines unread.
    pub stall_timeout: Duration,
    /// Cancelling this token has the same effect as the end of the input.
    pub stop: CancellationToken,
    /// Cancel this token and `stop` when the parent process has died. The server then waits only half a
    /// second for its output to be read, instead of `stall_timeout`.
    pub parent_death: CancellationToken,
}

impl PipeServer {
    /// Creates a server with the default limits.
    #[must_use]
    pub fn new(directory: Directory, gateway_name: Option<String>) -> Self {
        Self {
            directory,
            gateway_name,
            window: WINDOW_DEFAULT,
            stall_timeout: STALL_TIMEOUT,
            stop: CancellationToken::new(),
            parent_death: CancellationToken::new(),
        }
    }

    /// Drives `runtime` until the input has ended and the sessions are released. After
    /// [`PipeError::Stalled`], a thread of the runtime may still be blocked in a write.
    ///
    /// The function blocks, so that the runtime's loop is compiled in this optimized crate.
    ///
    /// # Panics
    /// If `runtime` has worker threads, on which calls would not begin in the order of their lines, or if
    /// it has no I/O driver.
    pub fn serve(
        self,
        runtime: &Runtime,
        input: OwnedFd,
        output: OwnedFd,
    ) -> Result<(), PipeError> {
        assert_eq!(runtime.handle().runtime_flavor(), RuntimeFlavor::CurrentThread);
        runtime.block_on(async {
            let Some(gateway) = self.stop.run_until_cancelled(self.register()).await else {
                return Ok(());
            };
            self.serve_lines(gateway?, input, output).await
        })
    }

    async fn register(&self) -> Result<Option<Gateway>, PipeError> {
        let Some(name) = &self.gateway_name else { return Ok(None) };
        self.directory.gateway(name).await.map(Some).map_err(PipeError::Register)
    }

    async fn serve_lines(
        self,
        gateway: Option<Gateway>,
        input: OwnedFd,
        output: OwnedFd,
    ) -> Result<(), PipeError> {
        let input = PipeInput::open(input.into())?;
        let output = Arc::new(PipeOutput::new(output.into()));
        output.push(&PipeEvent::Ready);
        // As a task, the writer runs after all tasks that are ready, and finds their lines together.
        let writer = tokio::spawn(output.clone().write_batches(self.stop.clone()));
        let write_lines = async { AbortOnDropHandle::new(writer).await? };

        let window = self.window.get().into();
        let mut dispatcher =
            LineDispatcher::new(self.directory, gateway.clone(), window, output.clone());
        let connections = dispatcher.connections();
        let has_connections = || !connections.lock().is_empty();
        let read_lines = async {
            dispatcher.run(input, &self.stop).await?;
            output.finish();
            Ok(())
        };

        // A worker that the parent has forked may keep the output open, and never read it.
        let wait_until_abandoned = async {
            self.parent_death.cancelled().await;
            output.wait_for_stall(ORPHAN_STALL_TIMEOUT, || false).await;
        };

        let result = tokio::select! {
            served = futures::future::try_join(read_lines, write_lines) => {
                served.map(drop).map_err(PipeError::Io)
            }
            never = output.stop_without_reader(&self.stop) => match never {},
            () = wait_until_abandoned => Ok(()),
            () = output.wait_for_stall(self.stall_timeout, has_connections) => {
                Err(PipeError::Stalled(self.stall_timeout))
            }
        };
        dispatcher.abort_tasks().await;
        if let Some(gateway) = gateway {
            // If this fails, the sessions end with the lease, or at the next start of the store.
            let _ = gateway.close().await;
        }
        result
    }
}
