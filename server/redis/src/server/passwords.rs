//! The passwords that a team brings along from its Redis. Only their hashes are kept.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_node::hash_key;
use switchboard_transport::read_text_file;
use tokio::time::{Instant, sleep};

use super::guesses::{GuessHistory, PasswordHash};
use crate::limits::{RESP_PASSWORD_CHECK_INTERVAL, RESP_PASSWORDS_MAX};

/// It is no setting, so that no printed configuration and no error about one can show its value.
const PASSWORD_VARIABLE: &str = "SWITCHBOARD_RESP_PASSWORD";
const FILE_SETTING: &str = "`resp_password_file`";

/// Why the passwords cannot be used. No error contains a password, or a path that could be one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RespPasswordError {
    /// The file is missing, or is not text.
    #[error("cannot read `resp_password_file`: {0}")]
    Unreadable(#[source] io::Error),
    /// The variable is not text.
    #[error("{PASSWORD_VARIABLE} is not UTF-8")]
    NotUnicode,
    /// There is no password, or there are too many.
    #[error("{origin} has {count} passwords: give one, or two on two lines")]
    Count {
        /// The setting or the variable.
        origin: &'static str,
        /// The number of lines that are not empty.
        count: usize,
    },
    /// There is a file and a variable.
    #[error("both `resp_password_file` and {PASSWORD_VARIABLE} are set: remove one")]
    TwoSources,
}

impl RespPasswordError {
    /// True if a setting or the content of the file must be corrected. A missing file does not
    /// count, because it may be mounted later.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Unreadable(error) => error.kind() == io::ErrorKind::InvalidData,
            Self::NotUnicode | Self::Count { .. } | Self::TwoSources => true,
        }
    }
}

/// One password, or two during a rotation.
pub struct RespPasswords {
    file: Option<PathBuf>,
    /// The lock is held to compare or to replace them.
    hashes: Mutex<Vec<PasswordHash>>,
    /// The lock is held for one login.
    guesses: Mutex<GuessHistory>,
}

impl RespPasswords {
    /// Reads `file`, or else the variable `SWITCHBOARD_RESP_PASSWORD`. `None` if there is neither.
    ///
    /// # Errors
    /// See [`RespPasswordError`].
    pub fn load(file: Option<&Path>) -> Result<Option<Self>, RespPasswordError> {
        let (origin, text) = match (file, std::env::var_os(PASSWORD_VARIABLE)) {
            (None, None) => return Ok(None),
            (Some(file), None) => (FILE_SETTING, read_file(file)?),
            (None, Some(text)) => {
                (PASSWORD_VARIABLE, text.into_string().map_err(|_| RespPasswordError::NotUnicode)?)
            }
            (Some(_), Some(_)) => return Err(RespPasswordError::TwoSources),
        };
        let hashes = hash_lines(origin, &text)?;
        warn_of_stray_spaces(origin, &text);
        let file = file.map(Path::to_owned);
        Ok(Some(Self { file, hashes: hashes.into(), guesses: Mutex::default() }))
    }

    /// Returns whether `password` is right, and how long that answer has to wait. `None` if the address
    /// has guessed too often.
    pub(crate) fn check(&self, address: IpAddr, password: &[u8]) -> Option<(bool, Duration)> {
        let text = String::from_utf8_lossy(password);
        let guess = hash_key(&text);
        // Each comparison reads all bytes, so its time says nothing about the hash.
        let is_equal = |hash: &PasswordHash| {
            hash.iter().zip(guess).fold(0, |difference, (one, other)| difference | (one ^ other))
                == 0
        };
        let is_right = self.hashes.lock().iter().any(is_equal) && text.as_bytes() == password;
        let wait = self.guesses.lock().admit(address, guess, is_right, Instant::now())?;
        Some((is_right, wait))
    }

    /// Follows the changes of the file. While it cannot be used, the last passwords stay.
    pub(crate) async fn reload_on_change(self: Arc<Self>) {
        // A second read of a pipe would find it empty.
        let Some(file) = self.file.clone().filter(|file| file.is_file()) else { return };
        let mut was_usable = true;
        loop {
            sleep(RESP_PASSWORD_CHECK_INTERVAL).await;
            let file = file.clone();
            let Ok(read) = tokio::task::spawn_blocking(move || read_file(&file)).await else {
                return;
            };
            let read = read.and_then(|text| Ok((hash_lines(FILE_SETTING, &text)?, text)));
            let is_usable = read.is_ok();
            match read {
                Ok((hashes, text)) if hashes != *self.hashes.lock() => {
                    warn_of_stray_spaces(FILE_SETTING, &text);
                    tracing::info!(count = hashes.len(), "loaded new passwords for the Redis port");
                    *self.hashes.lock() = hashes;
                }
                Err(error) if was_usable => {
                    tracing::warn!(%error, "the Redis port keeps its passwords");
                }
                _ => {}
            }
            was_usable = is_usable;
        }
    }
}

fn read_file(file: &Path) -> Result<String, RespPasswordError> {
    read_text_file(file).map_err(RespPasswordError::Unreadable)
}

fn warn_of_stray_spaces(origin: &str, text: &str) {
    for (number, line) in (1..).zip(text.lines()) {
        if !line.trim().is_empty() && line.trim() != line {
            tracing::warn!(
                "line {number} of {origin} begins or ends with a space, a tab or CR, which is part \
                 of the password"
            );
        }
    }
}

/// Spaces within a line belong to its password.
fn hash_lines(origin: &'static str, text: &str) -> Result<Vec<PasswordHash>, RespPasswordError> {
    let hashes = Vec::from_iter(text.lines().filter(|line| !line.trim().is_empty()).map(hash_key));
    match hashes.len() {
        1..=RESP_PASSWORDS_MAX => Ok(hashes),
        count => Err(RespPasswordError::Count { origin, count }),
    }
}
