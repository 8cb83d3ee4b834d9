//! The passwords that a team brings along from its Redis. Only their hashes are kept.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv6Addr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_node::hash_key;
use switchboard_process::{CommentInSecrets, refuse_comments};
use switchboard_transport::read_text_file;
use tokio::time::{Instant, sleep};

use crate::limits::{GUESS_INTERVAL, GUESS_WAIT_MAX, GUESSES_WITHOUT_WAIT, RESP_PASSWORDS_MAX};

/// How often the file of the passwords is checked for changes.
const RESP_PASSWORD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The last wrong passwords of an address, which it can repeat without a wait.
const REMEMBERED_GUESSES: usize = 4;
/// The addresses whose guesses are counted apart.
const GUESSING_ADDRESSES_MAX: usize = 1_024;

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
    /// A line looks like a comment.
    #[error("{origin} {comment}")]
    Comment {
        /// The setting or the variable.
        origin: &'static str,
        /// Which line it is.
        comment: CommentInSecrets,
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
            Self::NotUnicode | Self::Count { .. } | Self::Comment { .. } | Self::TwoSources => true,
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
    refuse_comments(text).map_err(|comment| RespPasswordError::Comment { origin, comment })?;
    let hashes = Vec::from_iter(text.lines().filter(|line| !line.trim().is_empty()).map(hash_key));
    match hashes.len() {
        1..=RESP_PASSWORDS_MAX => Ok(hashes),
        count => Err(RespPasswordError::Count { origin, count }),
    }
}

/// The SHA-256 hash of a password.
type PasswordHash = [u8; 32];

struct AddressGuesses {
    /// When the delay from the wrong guesses ends.
    busy_until: Instant,
    /// An application with an old password repeats one of these. That is no guessing, and must not hold
    /// up the others behind the same load balancer.
    last_wrong: Vec<PasswordHash>,
}

/// Slows down the guessing of passwords, for each address of clients. The addresses for which there
/// is no room share the entry `None`.
///
/// Each wrong guess adds a delay to its address. A later login from that address is answered after
/// the delay, whether its password is right or wrong. Otherwise the delay would reveal that a guess
/// is wrong.
#[derive(Default)]
struct GuessHistory(HashMap<Option<IpAddr>, AddressGuesses>);

impl GuessHistory {
    /// Returns how long the answer has to wait. `None` if there must be no answer.
    fn admit(
        &mut self,
        address: IpAddr,
        guess: PasswordHash,
        is_right: bool,
        now: Instant,
    ) -> Option<Duration> {
        let key = self.choose_key(address, now);
        if is_right && !self.0.contains_key(&key) {
            return Some(Duration::ZERO);
        }
        let new = AddressGuesses { busy_until: now, last_wrong: Vec::new() };
        let guesses = self.0.entry(key).or_insert(new);
        if guesses.last_wrong.contains(&guess) {
            return Some(Duration::ZERO);
        }
        let taken_up = guesses.busy_until.saturating_duration_since(now);
        let wait = taken_up.saturating_sub(GUESS_INTERVAL * (GUESSES_WITHOUT_WAIT - 1));
        if wait > GUESS_WAIT_MAX {
            return None;
        }
        if !is_right {
            guesses.busy_until = now + taken_up + GUESS_INTERVAL;
            guesses.last_wrong.truncate(REMEMBERED_GUESSES - 1);
            guesses.last_wrong.insert(0, guess);
        }
        Some(wait)
    }

    fn choose_key(&mut self, address: IpAddr, now: Instant) -> Option<IpAddr> {
        let key = Some(match address.to_canonical() {
            // One machine may have all addresses of a /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        });
        if self.0.contains_key(&key) {
            return key;
        }
        if self.0.len() >= GUESSING_ADDRESSES_MAX {
            self.0.retain(|_, guesses| guesses.busy_until > now);
        }
        if self.0.len() < GUESSING_ADDRESSES_MAX { key } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    const RIGHT: PasswordHash = [255; 32];

    #[test]
    fn after_some_wrong_guesses_each_answer_waits_longer_and_then_there_is_none() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        let waits = Vec::from_iter((0..40).map(|n| history.admit(ADDRESS, [n; 32], false, now)));
        assert_eq!(waits[..10], [Some(Duration::ZERO); 10]);
        assert_eq!((waits[10], waits[29]), (Some(GUESS_INTERVAL), Some(GUESS_WAIT_MAX)));
        assert_eq!(waits[30..], [None; 10]);

        let neighbour = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 9, 9, 9, 9).into();
        assert_eq!(history.admit(neighbour, RIGHT, true, now), None);
        assert_eq!(history.admit([192, 0, 2, 1].into(), RIGHT, true, now), Some(Duration::ZERO));
        assert_eq!(history.admit(ADDRESS, RIGHT, true, now + GUESS_INTERVAL), Some(GUESS_WAIT_MAX));
        assert_eq!(
            history.admit(ADDRESS, RIGHT, true, now + 3 * GUESS_WAIT_MAX),
            Some(Duration::ZERO)
        );
    }

    #[test]
    fn an_application_that_repeats_an_old_password_holds_up_nobody() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        for _ in 0..1_000 {
            assert_eq!(history.admit(ADDRESS, [1; 32], false, now), Some(Duration::ZERO));
        }
        assert_eq!(history.admit(ADDRESS, RIGHT, true, now), Some(Duration::ZERO));
    }

    #[test]
    fn addresses_beyond_the_table_share_one_allowance() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        let guess = |n: u32| history.admit(n.to_be_bytes().into(), [n as u8; 32], false, now);
        let answered = (0..GUESSING_ADDRESSES_MAX as u32 + 100).filter_map(guess).count();
        assert_eq!(answered, GUESSING_ADDRESSES_MAX + 30);
        assert_eq!(history.0.len(), GUESSING_ADDRESSES_MAX + 1);
    }
}
