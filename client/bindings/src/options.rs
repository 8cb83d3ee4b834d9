//! What an application provides to open a messenger.

use switchboard_api::validate;
use switchboard_device::{DeviceOptions, GatewayAddress, Trust};
use switchboard_messenger::DatabaseKey;

use crate::error::{MessengerError, TokenCallbackError, parse_user};

/// The options of a messenger.
#[derive(uniffi::Record)]
pub struct MessengerOptions {
    /// The id of the user, 1 to 64 bytes in UTF-8.
    pub user: String,
    /// Addresses of gateways, such as `tls://chat.example.org:7411`. The schemes are `tls`, `quic`,
    /// `wss`, `tcp` and `ws`.
    pub gateways: Vec<String>,
    /// The path of the database file. Its directory must exist.
    pub database: String,
    /// The 32 secret bytes that encrypt the database.
    pub database_key: Vec<u8>,
    /// The number of this device among the devices of the user. With 0, the gateway gives a new
    /// device its number, and the database keeps it.
    #[uniffi(default = 1)]
    pub device: u16,
    /// The certificates of the trusted CAs, as PEM text. Without it, the CAs of the system are
    /// trusted.
    #[uniffi(default = None)]
    pub ca_pem: Option<String>,
    /// The token that wakes this device up while it is offline. Without it, the previous token
    /// stays in use.
    #[uniffi(default = None)]
    pub push_token: Option<String>,
}

/// Gets login tokens from the back end of the application.
#[uniffi::export(foreign)]
#[async_trait::async_trait]
pub trait TokenProvider: Send + Sync {
    /// Returns a login token. Called for each connection, and before the token expires.
    async fn token(&self) -> Result<String, TokenCallbackError>;
}

/// Creates a random key for a new database. Keep it where the platform keeps secrets.
#[uniffi::export]
#[must_use]
pub fn create_database_key() -> Vec<u8> {
    DatabaseKey::create().to_bytes().to_vec()
}

impl MessengerOptions {
    pub(crate) fn parse_database_key(&self) -> Result<DatabaseKey, MessengerError> {
        let length = self.database_key.len();
        let key = self.database_key[..].try_into().map(DatabaseKey::from_bytes);
        key.map_err(|_| {
            MessengerError::invalid_argument(format!(
                "database key has {length} bytes: must have 32"
            ))
        })
    }

    /// Checks these options and converts them to `DeviceOptions`.
    pub(crate) fn to_device_options(&self) -> Result<DeviceOptions, MessengerError> {
        if self.gateways.is_empty() {
            return Err(MessengerError::invalid_argument(
                "no gateway configured: add one to `gateways`",
            ));
        }
        let gateways = self.gateways.iter().map(|address| address.parse::<GatewayAddress>());
        let gateways =
            gateways.collect::<Result<_, _>>().map_err(MessengerError::invalid_argument)?;
        let trust = self.ca_pem.as_deref().map(Trust::from_pem).transpose();
        let push_token = self.push_token.clone().unwrap_or_default();
        validate::push_token(&push_token).map_err(MessengerError::invalid_argument)?;
        Ok(DeviceOptions {
            trust: trust.map_err(MessengerError::invalid_argument)?,
            push_token,
            ..DeviceOptions::new(parse_user(&self.user)?, self.device, gateways)
        })
    }
}
