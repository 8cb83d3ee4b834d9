//! Connected devices that send only pings, until the parent process asks some of them to send a
//! message.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt as _;
use switchboard_api::device::v1::{
    Ack, ClientFrame, Hello, Ping, Send, ServerFrame, client_frame, error::Code, server_frame,
};
use switchboard_device::{Connection, Trust, new_message_id};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{ConnectionOptions, WorkerReport};
use crate::LoginTokens;
use crate::load::SourceAddresses;
use crate::load::users::prefixed_user;
use crate::worker::unix_time;

/// Timeout for opening a connection. The same timeout applies again to the wait for the Welcome.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of login attempts if the gateway keeps asking the device to retry later.
const ATTEMPTS_MAX: u32 = 20;
/// Maximum number of retries after failed login attempts. One more failure is final.
const RETRIED_FAILURES_MAX: u32 = 2;
/// Pause between a failed attempt and the next attempt.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// The devices of a worker. Dropping this value closes their connections.
#[derive(Debug)]
pub(super) struct IdleDevices {
    open: Arc<AtomicUsize>,
    /// Why connections could not be opened.
    pub(super) failures: Vec<String>,
    recipients: watch::Sender<Recipients>,
    messages: Arc<MessageStats>,
    _connections: JoinSet<()>,
}

/// Maps the number of a sending device to the number of its recipient.
type Recipients = Arc<HashMap<usize, usize>>;

/// Statistics about the messages that the devices exchange.
#[derive(Debug, Default)]
struct MessageStats {
    accepted: AtomicUsize,
    /// Latency of each message that arrived. Locked to add a latency, or to copy all.
    delivered_us: Mutex<Vec<u64>>,
}

impl IdleDevices {
    /// Opens the connections.
    pub(super) async fn connect(login: Login) -> IdleDevices {
        let permits = Arc::new(Semaphore::new(login.options.concurrent_logins.max(1)));
        let login = Arc::new(login);
        let first_device = login.first_device;
        let mut logins = JoinSet::new();
        for number in first_device..first_device + login.options.devices {
            let login = login.clone();
            let permits = permits.clone();
            logins.spawn(async move {
                let _permit = permits.acquire_owned().await;
                login.log_in_with_retries(number).await.map(|connected| (number, connected))
            });
        }
        let open = Arc::new(AtomicUsize::new(0));
        let mut connections = JoinSet::new();
        let mut failures = Vec::new();
        let (recipients, receiver) = watch::channel(Recipients::default());
        let messages: Arc<MessageStats> = Arc::default();
        let user_prefix: Arc<str> = login.options.user_prefix.as_str().into();
        while let Some(connected) = logins.join_next().await {
            match connected {
                Ok(Ok((number, (connection, keepalive)))) => {
                    open.fetch_add(1, Ordering::Relaxed);
                    let device = IdleDevice {
                        number,
                        user_prefix: user_prefix.clone(),
                        recipients: receiver.clone(),
                        messages: messages.clone(),
                    };
                    let open = open.clone();
                    connections.spawn(async move {
                        device.serve(connection, keepalive).await;
                        open.fetch_sub(1, Ordering::Relaxed);
                    });
                }
                Ok(Err(reason)) => failures.push(reason),
                Err(error) => failures.push(error.to_string()),
            }
        }
        IdleDevices { open, failures, recipients, messages, _connections: connections }
    }

    /// Makes each sender in `recipients` send a message to its recipient.
    pub(super) fn send_messages(&self, recipients: HashMap<usize, usize>) {
        self.recipients.send_replace(Arc::new(recipients));
    }

    pub(super) fn report(&self) -> WorkerReport {
        WorkerReport {
            open: self.open.load(Ordering::Relaxed),
            failures: self.failures.clone(),
            accepted: self.messages.accepted.load(Ordering::Relaxed),
            delivered_us: self.messages.delivered_us.lock().clone(),
        }
    }
}

/// How devices log in.
pub(super) struct Login {
    pub(super) options: ConnectionOptions,
    /// The number of the first device.
    pub(super) first_device: usize,
    pub(super) tokens: LoginTokens,
    /// The token of each device.
    pub(super) device_tokens: Vec<String>,
    pub(super) trust: Option<Trust>,
    pub(super) sources: SourceAddresses,
}

enum LoginAttempt {
    /// The login succeeded. Holds the connection and its keep-alive interval: the gateway closes a
    /// connection that is silent for that long.
    Welcome(Box<(Connection, Duration)>),
    RetryAfter(Duration),
}

impl Login {
    /// Logs in. Tries again if the gateway asks for a retry or if an attempt fails.
    async fn log_in_with_retries(&self, number: usize) -> Result<(Connection, Duration), String> {
        let mut failures = 0;
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt_login(number).await {
                Ok(LoginAttempt::Welcome(connected)) => return Ok(*connected),
                Ok(LoginAttempt::RetryAfter(pause)) => sleep(pause).await,
                Err(reason) if failures == RETRIED_FAILURES_MAX => return Err(reason),
                Err(_) => {
                    failures += 1;
                    sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
        Err(format!("the gateway was overloaded in each of {ATTEMPTS_MAX} attempts"))
    }

    async fn attempt_login(&self, number: usize) -> Result<LoginAttempt, String> {
        let ConnectionOptions { gateways, user_prefix, .. } = &self.options;
        let gateway = &gateways.addresses[number % gateways.addresses.len()];
        let source = self.sources.for_device(number);
        let connecting =
            Connection::connect_from(gateway, self.trust.as_ref(), source, LOGIN_TIMEOUT);
        let mut connection = connecting.await.map_err(|error| error.to_string())?;
        let hello = Hello {
            user: prefixed_user(user_prefix, number),
            device: 1,
            token: self.device_tokens[number - self.first_device].clone(),
            ..Hello::default()
        };
        let hello = ClientFrame { frame: Some(client_frame::Frame::Hello(hello)) };
        let answer = async {
            connection.send(&hello).await?;
            connection.next().await
        };
        let answer = timeout(LOGIN_TIMEOUT, answer)
            .await
            .map_err(|_| format!("{gateway} did not answer Hello within {LOGIN_TIMEOUT:?}"))?;
        match answer.map_err(|error| error.to_string())?.and_then(|frame| frame.frame) {
            Some(server_frame::Frame::Welcome(welcome)) => {
                self.tokens
                    .ensure_token_was_checked(&welcome)
                    .map_err(|error| error.to_string())?;
                let keepalive = Duration::from_millis(welcome.keepalive_ms.max(1_000).into());
                Ok(LoginAttempt::Welcome(Box::new((connection, keepalive))))
            }
            Some(server_frame::Frame::Error(error)) if error.code() == Code::Overloaded => {
                Ok(LoginAttempt::RetryAfter(Duration::from_millis(error.retry_after_ms)))
            }
            other => Err(format!("{gateway} answered Hello with {other:?}")),
        }
    }
}

struct IdleDevice {
    number: usize,
    user_prefix: Arc<str>,
    recipients: watch::Receiver<Recipients>,
    messages: Arc<MessageStats>,
}

impl IdleDevice {
    /// Keeps the connection open until the gateway closes it.
    async fn serve(mut self, mut connection: Connection, keepalive: Duration) {
        loop {
            // The pause is random, so that devices that connected at the same time ping at
            // different times.
            let pause = keepalive.mul_f64(rand::rng().random_range(0.5..0.9));
            let frame = tokio::select! {
                frame = connection.next() => match frame {
                    Ok(Some(frame)) => self.handle_frame(&frame),
                    _ => return,
                },
                Ok(()) = self.recipients.changed() => self.build_message(),
                () = sleep(pause) => Some(client_frame::Frame::Ping(Ping { nonce: 1 })),
            };
            if let Some(frame) = frame
                && connection.send(&ClientFrame { frame: Some(frame) }).await.is_err()
            {
                return;
            }
        }
    }

    /// Builds the message of this device. Returns `None` if the device has no recipient.
    fn build_message(&mut self) -> Option<client_frame::Frame> {
        let recipient = self.recipients.borrow_and_update().get(&self.number).copied()?;
        let send = Send {
            message_id: Bytes::copy_from_slice(&new_message_id()),
            to_user: prefixed_user(&self.user_prefix, recipient),
            to_device: 1,
            body: Bytes::copy_from_slice(&(unix_time().as_micros() as u64).to_be_bytes()),
            ..Send::default()
        };
        Some(client_frame::Frame::Send(send))
    }

    /// Updates the statistics for a received frame, and returns the reply to send, if any.
    fn handle_frame(&self, frame: &ServerFrame) -> Option<client_frame::Frame> {
        let up_to_seq = match frame.frame.as_ref()? {
            server_frame::Frame::Accepted(_) => {
                self.messages.accepted.fetch_add(1, Ordering::Relaxed);
                return None;
            }
            server_frame::Frame::Deliver(deliver) => {
                let message = deliver.message.as_ref()?;
                if let Ok(sent_us) = <[u8; 8]>::try_from(&message.body[..]) {
                    let latency_us = (unix_time().as_micros() as u64)
                        .saturating_sub(u64::from_be_bytes(sent_us));
                    self.messages.delivered_us.lock().push(latency_us);
                }
                message.seq
            }
            server_frame::Frame::Receipt(receipt) => receipt.seq,
            _ => return None,
        };
        Some(client_frame::Frame::Ack(Ack { up_to_seq, ..<_>::default() }))
    }
}
