//! Limits the time of a connect, and passes its failure on to the calls that have waited for it.

use std::{
    error::Error,
    future::ready,
    io,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::timeout;
use tonic::{codegen::Service, transport::Uri};

use crate::connection_check::{CheckedConnection, ConnectionCheck};

type BoxError = Box<dyn Error + Send + Sync>;

/// The message of a channel's first failed connect.
pub(crate) type ConnectFailure = Arc<OnceLock<String>>;

/// One time limit covers the name lookup, TCP and TLS. tonic's own limit does not cover the lookup,
/// and with TLS its error does not show that nothing was sent.
pub(crate) struct TimedConnector<C> {
    pub(crate) inner: C,
    pub(crate) time_max: Duration,
    /// If `Some`, the first failure is final: every later connect fails at once.
    pub(crate) failure: Option<ConnectFailure>,
    /// Has a time limit of its own.
    pub(crate) check: Option<ConnectionCheck>,
}

impl<C> Service<Uri> for TimedConnector<C>
where
    C: Service<Uri, Response: Send + 'static, Error: Into<BoxError>, Future: Send + 'static>,
{
    type Response = CheckedConnection<C::Response>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let failure = self.failure.clone();
        if let Some(message) = failure.as_ref().and_then(|failure| failure.get()) {
            return Box::pin(ready(Err(message.as_str().into())));
        }
        let time_max = self.time_max;
        let opening = self.inner.call(uri);
        let check = self.check.clone();
        let connecting = async move {
            let connection = connect_within(time_max, opening).await?;
            // The check comes second, so that a process which starts in between is checked too.
            let end = match check {
                Some(check) => Some(connect_within(time_max, check.run()).await?),
                None => None,
            };
            Ok::<_, BoxError>(CheckedConnection::new(connection, end))
        };
        Box::pin(async move {
            let connected = connecting.await;
            if let Err(error) = &connected
                && let Some(failure) = failure
            {
                failure.get_or_init(|| error.to_string());
            }
            connected
        })
    }
}

async fn connect_within<T, E: Into<BoxError>>(
    time_max: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, BoxError> {
    match timeout(time_max, step).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => {
            let message = format!("not connected within {time_max:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, message).into())
        }
    }
}
