//! The limit of open files. Each connection of a device is an open file.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub use switchboard_service::connections::open_files_max as limit;

use crate::limits::OPEN_FILES_MAX;

/// Raises the soft limit of this process to the hard limit, and logs the result. The default soft
/// limit is low only for compatibility with programs that use `select`.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |limit| setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum });
    let raised = current.map_or(Ok(()), |current| set_highest(current, maximum, set));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let limit = limit().map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    tracing::info!(limit, before = current, "limit of open files");
}

/// Sets the hard limit as the soft limit. On macOS the hard limit is infinite, and the system may
/// refuse a soft limit above `kern.maxfilesperproc`. So a refused limit is halved.
fn set_highest<E>(
    current: u64,
    maximum: Option<u64>,
    mut set: impl FnMut(u64) -> Result<(), E>,
) -> Result<(), E> {
    let mut limit = maximum.unwrap_or(OPEN_FILES_MAX).max(current);
    loop {
        match set(limit) {
            Err(_) if limit / 2 > current => limit /= 2,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit that is set on a system which refuses more than `accepted`.
    fn raise(current: u64, maximum: Option<u64>, accepted: u64) -> Result<u64, ()> {
        let mut result = current;
        set_highest(current, maximum, |limit| (limit <= accepted).then(|| result = limit).ok_or(()))
            .map(|()| result)
    }

    #[test]
    fn the_limit_is_raised_as_far_as_the_system_allows_and_never_lowered() {
        assert_eq!(raise(1_024, Some(524_288), u64::MAX), Ok(524_288));
        assert_eq!(raise(256, None, u64::MAX), Ok(OPEN_FILES_MAX));
        assert_eq!(raise(256, None, 10_240), Ok(8_192));
        assert_eq!(raise(2 * OPEN_FILES_MAX, None, u64::MAX), Ok(2 * OPEN_FILES_MAX));
        assert_eq!(raise(256, None, 200), Err(()));
    }
}
