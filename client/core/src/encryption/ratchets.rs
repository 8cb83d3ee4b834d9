//! The encryption sessions with one other device.
//!
//! A session is a double ratchet: each message has a key of its own, which is forgotten after use.
//! Usually two devices have one session. If they write to each other for the first time at the same
//! moment, they create two sessions. Then each device continues with the session that last
//! decrypted a message.

use serde::{Deserialize, Serialize};
use vodozemac::olm::{DecryptionError, OlmMessage, Session, SessionPickle};

use super::error::OpenError;
use crate::limits::SESSIONS_PER_DEVICE_MAX;

/// The sessions with one device. The first session encrypts new messages.
#[derive(Default)]
pub(crate) struct Ratchets {
    sessions: Vec<Session>,
}

/// The stored form.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredRatchets(Vec<SessionPickle>);

impl Ratchets {
    /// Adds a session, which encrypts new messages from now on. If there are too many sessions, the
    /// one that has been unused for longest is removed.
    pub(crate) fn add(&mut self, session: Session) {
        self.sessions.insert(0, session);
        self.sessions.truncate(SESSIONS_PER_DEVICE_MAX);
    }

    /// Returns `None` if there is no session.
    pub(crate) fn encrypt(&mut self, plaintext: &[u8]) -> Option<OlmMessage> {
        // A session refuses to encrypt only if the other device has an invalid key, which no device
        // creates.
        self.sessions.iter_mut().find_map(|session| session.encrypt(plaintext).ok())
    }

    /// Decrypts a message without using up its key. When the whole message has proven to be
    /// authentic, the caller uses up the key with [`Self::accept`].
    pub(crate) fn decrypt(&self, message: &OlmMessage) -> Result<DecryptedPayload, OpenError> {
        let mut is_repeated = false;
        for (position, session) in self.sessions.iter().enumerate() {
            if let OlmMessage::PreKey(first) = message
                && first.session_keys() != session.session_keys()
            {
                continue;
            }
            let mut session = Session::from_pickle(session.pickle());
            match session.decrypt(message) {
                Ok(plaintext) => {
                    return Ok(DecryptedPayload { plaintext, session, position: Some(position) });
                }
                Err(DecryptionError::MissingMessageKey(_)) => is_repeated = true,
                // The message may belong to another session.
                Err(_) => {}
            }
        }
        Err(if is_repeated { OpenError::Repeated } else { OpenError::NoSession })
    }

    /// Advances the session to the state in `decrypted`, which uses up the message's key.
    pub(crate) fn accept(&mut self, decrypted: DecryptedPayload) {
        if let Some(position) = decrypted.position {
            self.sessions.remove(position);
        }
        self.add(decrypted.session);
    }

    pub(crate) fn to_stored(&self) -> StoredRatchets {
        StoredRatchets(self.sessions.iter().map(Session::pickle).collect())
    }

    pub(crate) fn from_stored(stored: StoredRatchets) -> Self {
        Self { sessions: stored.0.into_iter().map(Session::from_pickle).collect() }
    }
}

/// A decrypted message, and the session's state after the decryption.
pub(crate) struct DecryptedPayload {
    pub(crate) plaintext: Vec<u8>,
    pub(crate) session: Session,
    /// The index of the session; `None` if the message has started the session.
    pub(crate) position: Option<usize>,
}
