//! Runs the transactions of the runtime in the database.

use std::{
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use switchboard_core::{
    MessengerState,
    runtime::{Call, CallOutput, Effects, Input, Runtime},
};

use crate::{
    database::{Database, DatabaseError, DatabaseKey, complete},
    error::MessengerError,
};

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
    pub(super) runtime: Runtime,
    pub(super) database: Database,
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
    pub(super) fn handle(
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
pub(super) fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
