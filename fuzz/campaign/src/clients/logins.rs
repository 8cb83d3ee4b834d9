//! Signs login tokens, as a customer's back end does, and connects devices.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use switchboard_device::{Code, Device, DeviceOptions, Event, Trust};
use switchboard_loadgen::limits::RECONNECT_BACKOFF;
use tokio::sync::mpsc::Receiver;

use crate::limits::{LOGIN_TIMEOUT, TOKEN_LIFE};
use crate::testbed::{CA_FILE, LOGIN_KEY_FILE, SECRET_FILE, TestHost};

/// The true time, in Unix milliseconds.
pub(super) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Signs a token for the gateway of one's own.
pub(super) fn mint_with_secret(user: &str) -> Result<String> {
    let key = EncodingKey::from_secret(&std::fs::read(SECRET_FILE)?)?;
    sign_token(user, Algorithm::HS256, &key)
}

fn sign_token(user: &str, algorithm: Algorithm, key: &EncodingKey) -> Result<String> {
    let now = unix_ms() / 1_000;
    let claims = serde_json::json!({"sub": user, "iat": now, "exp": now + TOKEN_LIFE.as_secs()});
    Ok(jsonwebtoken::encode(&Header::new(algorithm), &claims, key)?)
}

/// What devices need to log in.
#[derive(Clone)]
pub(crate) struct DeviceLogins {
    key: Arc<EncodingKey>,
    trust: Trust,
}

/// A connection of a device that does not connect again.
pub(crate) struct SingleLogin {
    device: Device,
    events: Receiver<Event>,
    pub(super) epoch: u64,
}

/// A gateway has refused the token of a login.
#[derive(Debug)]
pub(super) struct TokenRefused;

impl std::fmt::Display for TokenRefused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the gateway refuses the login token")
    }
}

impl DeviceLogins {
    pub(crate) fn load() -> Result<Self> {
        let key = EncodingKey::from_ed_pem(&std::fs::read(LOGIN_KEY_FILE)?)?;
        Ok(Self { key: Arc::new(key), trust: Trust::authority(Path::new(CA_FILE))? })
    }

    pub(crate) fn mint(&self, user: &str) -> Result<String> {
        sign_token(user, Algorithm::EdDSA, &self.key)
    }

    /// The options of a device. `transport` selects TCP, TLS, WebSocket or QUIC, in turn.
    fn options(
        &self,
        user: &str,
        gateways: &[TestHost],
        transport: usize,
    ) -> Result<DeviceOptions> {
        let url = |gateway: &TestHost| {
            let listeners = gateway.device_listeners();
            let (scheme, address) = &listeners[transport % listeners.len()];
            format!("{scheme}://{address}").parse()
        };
        let gateways = gateways.iter().map(url).collect::<Result<_, _>>()?;
        Ok(DeviceOptions {
            trust: Some(self.trust.clone()),
            backoff: RECONNECT_BACKOFF,
            manual_ack: true,
            ..DeviceOptions::new(user.to_owned(), 1, gateways)
        })
    }

    /// Starts a device that uses all gateways and renews its tokens.
    pub(super) fn start_device(
        &self,
        user: &str,
        transport: usize,
    ) -> Result<(Device, Receiver<Event>)> {
        self.start_numbered(user, 1, transport)
    }

    pub(super) fn start_numbered(
        &self,
        user: &str,
        device: u16,
        transport: usize,
    ) -> Result<(Device, Receiver<Event>)> {
        let options =
            DeviceOptions { device, ..self.options(user, &TestHost::GATEWAYS, transport)? };
        Ok(self.start_with_tokens(user, options))
    }

    /// Starts a device that uses one gateway over TCP, and renews its tokens.
    pub(super) fn start_at(
        &self,
        user: &str,
        gateway: TestHost,
    ) -> Result<(Device, Receiver<Event>)> {
        Ok(self.start_with_tokens(user, self.options(user, &[gateway], 0)?))
    }

    fn start_with_tokens(&self, user: &str, options: DeviceOptions) -> (Device, Receiver<Event>) {
        let logins = self.clone();
        let user = user.to_owned();
        Device::start_with_tokens(options, move || std::future::ready(logins.mint(&user)))
    }

    /// Makes one attempt to log in at a gateway. The error may be [`TokenRefused`].
    pub(crate) async fn log_in_once(
        &self,
        user: &str,
        gateway: TestHost,
        token: &str,
    ) -> Result<SingleLogin> {
        let token = token.to_owned();
        let is_used = AtomicBool::new(false);
        // Without a second token, the device cannot log in again.
        let first_token = move || {
            let is_first = !is_used.swap(true, Ordering::Relaxed);
            std::future::ready(is_first.then(|| token.clone()).ok_or("no further token"))
        };
        let options = self.options(user, &[gateway], 0)?;
        let (device, mut events) = Device::start_with_tokens(options, first_token);
        match tokio::time::timeout(LOGIN_TIMEOUT, events.recv()).await.context("no welcome")? {
            Some(Event::Online { epoch, .. }) => Ok(SingleLogin { device, events, epoch }),
            Some(Event::Offline { code: Some(Code::Unauthenticated), .. }) => {
                Err(anyhow!(TokenRefused))
            }
            other => Err(anyhow!("the login has failed: {other:?}")),
        }
    }
}

impl SingleLogin {
    /// Whether the connection has ended by now.
    pub(crate) fn has_closed(&mut self) -> bool {
        let mut events = std::iter::from_fn(|| self.events.try_recv().ok());
        events.any(|event| matches!(event, Event::Offline { .. }))
    }

    /// Acknowledges all messages until the connection ends. Returns false if it is still open after
    /// `timeout`.
    pub(super) async fn acknowledge_until_closed(&mut self, timeout: Duration) -> bool {
        let receive = async {
            loop {
                match self.events.recv().await {
                    Some(Event::Message(message)) => self.device.acknowledge(message.seq),
                    Some(Event::Offline { .. }) | None => return,
                    Some(_) => {}
                }
            }
        };
        tokio::time::timeout(timeout, receive).await.is_ok()
    }
}
