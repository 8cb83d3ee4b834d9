//! Answers `take_expired`.

use std::time::Duration;

use switchboard_engine::{
    Directory, DirectoryError, TakeOptions, directory::MissedDeadline,
    internal::directory_backend::check_take,
};
use tokio_util::sync::CancellationToken;

use crate::limits::NOTICES_PER_LINE_MAX;

/// Stops waiting at `closing`, so that the child exits at once. It still returns the notices that waited
/// when the line came.
pub(crate) async fn take_notices(
    directory: &Directory,
    options: TakeOptions,
    closing: &CancellationToken,
) -> Result<Vec<MissedDeadline>, DirectoryError> {
    let request = check_take(options)?;
    let options = options.max(request.max.min(NOTICES_PER_LINE_MAX));
    let waiting = directory.take_expired(options.wait(Duration::ZERO)).await?;
    if !waiting.is_empty() || request.wait.is_zero() {
        return Ok(waiting);
    }
    closing.run_until_cancelled(directory.take_expired(options)).await.unwrap_or(Ok(Vec::new()))
}
