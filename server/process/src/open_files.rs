//! The limit of open files. Each connection of a device is an open file.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit of this process to the hard limit, and logs the result. The default soft
/// limit is low only for compatibility with programs that use `select`.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = match maximum {
        // The hard limit is infinite, but Linux refuses an infinite soft limit. So nothing is
        // changed.
        None => Ok(()),
        Some(_) => setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }),
    };
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let limit = limit().map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    tracing::info!(limit, before = current, "limit of open files");
}

/// The number of files that this process may have open. `None`: no limit.
pub(crate) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
