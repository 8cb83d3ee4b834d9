//! Records a call as an event, with its caller and its outcome.

use switchboard_service::grpc::Caller;
use tonic::Status;

use super::{ClusterHistory, NewEvent};

/// Records `event` when `call` has ended, or when its caller has left before that.
pub async fn record_call<T>(
    history: &ClusterHistory,
    caller: &Caller,
    event: impl Into<Option<NewEvent>>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let event = event.into().map(|event| event.by(name_caller(caller)));
    let mut pending = PendingEvent { history, event };
    pending.set_error("the caller has left, and the outcome is unknown");
    let result = call.await;
    pending.set_error(result.as_ref().err().map_or("", Status::message));
    result
}

pub fn name_caller(caller: &Caller) -> &str {
    caller.name().unwrap_or("a caller without a certificate")
}

/// Records its event when it is dropped.
struct PendingEvent<'a> {
    history: &'a ClusterHistory,
    event: Option<NewEvent>,
}

impl PendingEvent<'_> {
    fn set_error(&mut self, error: &str) {
        if let Some(event) = &mut self.event {
            error.clone_into(&mut event.error);
        }
    }
}

impl Drop for PendingEvent<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.history.record(event);
        }
    }
}
