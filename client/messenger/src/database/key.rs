//! The secret with which the rows of a database are encrypted.

use sha2::{Digest as _, Sha256};

/// The key of a database. Keep it where the platform keeps secrets, and not beside the database.
#[derive(Clone)]
pub struct DatabaseKey([u8; 32]);

impl std::fmt::Debug for DatabaseKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DatabaseKey")
    }
}

impl DatabaseKey {
    /// Creates a random key.
    #[must_use]
    pub fn create() -> Self {
        let [one, other] = [uuid::Uuid::new_v4(), uuid::Uuid::new_v4()];
        // Two random ids have 244 random bits. The hash spreads them over the whole key.
        let random = [one.into_bytes(), other.into_bytes()].concat();
        Self(Sha256::digest(random).into())
    }

    /// Creates a key from 32 secret random bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The secret bytes, to be stored by the application.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0
    }
}
