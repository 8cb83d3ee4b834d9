//! The threads on which all messengers of a process run.

use std::{future::poll_fn, pin::pin, time::Duration};

use parking_lot::Mutex;
use switchboard_messenger::ConversationError;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::{MessengerError, TransferError};

/// `None` until the first messenger is opened.
static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

fn get_or_start_runtime() -> Result<Handle, MessengerError> {
    let mut runtime = RUNTIME.lock();
    if let Some(runtime) = &*runtime {
        return Ok(runtime.handle().clone());
    }
    // One thread serves the connections. Encryption and the database use blocking threads.
    let started = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("switchboard")
        .enable_all()
        .build()
        .map_err(|error| MessengerError::System(format!("cannot start the library: {error}")))?;
    Ok(runtime.insert(started).handle().clone())
}

/// Lets a future start tasks of Tokio, although a thread of the application polls it.
pub(crate) async fn with_runtime<T, E: Into<MessengerError>>(
    future: impl Future<Output = Result<T, E>>,
) -> Result<T, MessengerError> {
    let handle = get_or_start_runtime()?;
    let mut future = pin!(future);
    poll_fn(|context| {
        let _entered = handle.enter();
        future.as_mut().poll(context).map_err(Into::into)
    })
    .await
}

/// Like [`with_runtime`], for a file or a backup.
pub(crate) async fn run_transfer<T>(
    future: impl Future<Output = Result<T, ConversationError>>,
) -> Result<T, TransferError> {
    let future = Box::pin(future);
    Ok(with_runtime(async { Ok::<_, MessengerError>(future.await) }).await??)
}

/// Ends all messengers and waits for their threads. The Python package calls this at exit, because
/// the process can abort if a thread calls an interpreter that is shutting down.
#[uniffi::export]
pub fn stop_threads() {
    let runtime = RUNTIME.lock().take();
    if let Some(runtime) = runtime {
        runtime.shutdown_timeout(STOP_TIMEOUT);
    }
}

/// How long a process that exits waits for the threads of the library.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
