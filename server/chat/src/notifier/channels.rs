//! Reads the keys of the channels for wake-ups, and creates their senders:
//! the webhook, Web Push, APNs and FCM.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use hyper::Uri;
use rustls::pki_types::{
    CertificateDer,
    pem::{self, PemObject as _},
};
use switchboard_process::http_client::tls_config;
use switchboard_transport::{decode_text, normalize_pem};
use tracing::info;

use super::{
    http_sender::{HttpSender, RequestOutcome, RetryOptions},
    metrics::ChannelMetrics,
    native::{ApnsSender, FcmSender, NativeSender, PushKeyError},
    shared_schedule::SharedSchedule,
    web_push::{VapidKeyError, VapidSigner, WebPushSender},
    webhook::{SecretsError, WebhookSecrets, WebhookSender},
};
use crate::config::PushConfig;

/// Why wake-ups cannot be sent as configured.
#[derive(Debug, thiserror::Error)]
pub enum NotifierStartError {
    /// A file cannot be read.
    #[error("cannot read {path} (`{key}`): {source}")]
    Read {
        /// The configuration key.
        key: String,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The secrets of the webhook are not valid.
    #[error("{path} (`{section}.webhook_secret_file`) {source}")]
    Secrets {
        /// The section of the configuration.
        section: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: SecretsError,
    },
    /// The VAPID key is not valid.
    #[error("{path} (`push.vapid_key_file`) {source}")]
    VapidKey {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: VapidKeyError,
    },
    /// The key for APNs or FCM is not valid.
    #[error("{path} (`{key}`) {source}")]
    PushKey {
        /// The configuration key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: PushKeyError,
    },
    /// The URL of the webhook is not valid.
    #[error("invalid URL in `{section}.webhook`: {source}")]
    Webhook {
        /// The section of the configuration.
        section: &'static str,
        /// What is wrong with the URL.
        source: hyper::http::uri::InvalidUri,
    },
    /// The trusted certificates are not valid.
    #[error("cannot read certificates from {path} (`push.ca_file`): {source}")]
    Certificates {
        /// The file.
        path: PathBuf,
        /// The error in the file.
        source: pem::Error,
    },
    /// TLS cannot be set up.
    #[error("cannot set up TLS for wake-ups: {0}")]
    Tls(#[from] rustls::Error),
}

impl NotifierStartError {
    /// Whether an operator must correct a setting or the content of a file before a restart.
    pub(crate) fn is_configuration_error(&self) -> bool {
        !matches!(self, Self::Read { .. } | Self::Tls(_))
    }
}

/// The senders of the configured channels.
pub(super) struct ChannelSenders {
    pub(super) webhook: Option<WebhookSender>,
    pub(super) web_push: Option<WebPushSender>,
    pub(super) native: Vec<NativeSender>,
}

impl ChannelSenders {
    pub(super) fn open(
        config: &PushConfig,
        schedule: &SharedSchedule,
    ) -> Result<Self, NotifierStartError> {
        let tls = tls_config(read_certificates(config)?)?;
        let http_sender = |attempts_max, outcome_if_gone, credentials, metrics: &ChannelMetrics| {
            let retry_options = RetryOptions {
                attempts_max,
                timeout: Duration::from_millis(config.timeout_ms),
                backoff_min: config.backoff_min(),
                backoff_max: config.backoff_max(),
            };
            let shutdown = schedule.shutdown.clone();
            let retries = metrics.retries.clone();
            HttpSender::new(
                tls.clone(),
                retry_options,
                outcome_if_gone,
                credentials,
                shutdown,
                retries,
            )
        };
        let credentials = "`push.webhook` and `push.webhook_secret_file`";
        // The statuses 404 and 410 mean that the URL of the webhook is wrong. They say nothing about
        // a device.
        let outcome_if_gone = RequestOutcome::Unauthorized;
        let http = http_sender(
            config.attempts_max,
            outcome_if_gone,
            credentials,
            &schedule.metrics.webhook,
        );
        let webhook = open_webhook(config, http)?;
        // The sender does not retry Web Push requests. Each request is for a single device, so the
        // schedule can retry the wake-up instead.
        let credentials = "`push.vapid_key_file` and `push.vapid_subject`";
        let http = http_sender(1, RequestOutcome::Gone, credentials, &schedule.metrics.web_push);
        let web_push = open_web_push(config, http)?;
        let apns = open_native("push.apns.key_file", &config.apns.key_file, |file| {
            ApnsSender::new(config, file, tls.clone()).map(Box::new).map(NativeSender::Apns)
        })?;
        let account_file = &config.fcm.service_account_file;
        let fcm = open_native("push.fcm.service_account_file", account_file, |file| {
            FcmSender::new(config, file, tls.clone()).map(Box::new).map(NativeSender::Fcm)
        })?;
        Ok(Self { webhook, web_push, native: apns.into_iter().chain(fcm).collect() })
    }
}

fn open_native(
    key: &'static str,
    path: &Option<PathBuf>,
    open: impl FnOnce(&[u8]) -> Result<NativeSender, PushKeyError>,
) -> Result<Option<NativeSender>, NotifierStartError> {
    let Some(path) = path else { return Ok(None) };
    let sender = open(&read_configured_file(key, path)?);
    sender.map(Some).map_err(|source| NotifierStartError::PushKey {
        key,
        path: path.clone(),
        source,
    })
}

fn open_webhook(
    config: &PushConfig,
    http: HttpSender,
) -> Result<Option<WebhookSender>, NotifierStartError> {
    // Validation ensures that `webhook_secret_file` is set whenever `webhook` is.
    let Some(url) = &config.webhook else { return Ok(None) };
    let Some(path) = &config.webhook_secret_file else { return Ok(None) };
    build_webhook_sender("push", url, path, http).map(Some)
}

/// Creates the sender of the webhook that is configured in `section`, and reads its secrets.
pub(super) fn build_webhook_sender(
    section: &'static str,
    url: &str,
    secret_file: &Path,
    http: HttpSender,
) -> Result<WebhookSender, NotifierStartError> {
    let text = read_configured_file(&format!("{section}.webhook_secret_file"), secret_file)?;
    let secrets =
        WebhookSecrets::parse(&String::from_utf8_lossy(&decode_text(&text))).map_err(|source| {
            NotifierStartError::Secrets { section, path: secret_file.to_owned(), source }
        })?;
    let uri = url.parse::<Uri>();
    let uri = uri.map_err(|source| NotifierStartError::Webhook { section, source })?;
    Ok(WebhookSender { uri, secrets, http })
}

fn open_web_push(
    config: &PushConfig,
    http: HttpSender,
) -> Result<Option<WebPushSender>, NotifierStartError> {
    let Some(path) = &config.vapid_key_file else { return Ok(None) };
    let pem = normalize_pem(&read_configured_file("push.vapid_key_file", path)?);
    let vapid = VapidSigner::from_pem(pem.as_bytes(), &config.vapid_subject)
        .map_err(|source| NotifierStartError::VapidKey { path: path.clone(), source })?;
    info!(application_server_key = vapid.public_key(), "Web Push enabled");
    Ok(Some(WebPushSender { vapid, http }))
}

fn read_configured_file(key: &str, path: &Path) -> Result<Vec<u8>, NotifierStartError> {
    std::fs::read(path).map_err(|source| NotifierStartError::Read {
        key: key.to_owned(),
        path: path.to_owned(),
        source,
    })
}

pub(super) fn read_certificates(
    config: &PushConfig,
) -> Result<Vec<CertificateDer<'static>>, NotifierStartError> {
    let Some(path) = &config.ca_file else { return Ok(Vec::new()) };
    let pem = normalize_pem(&read_configured_file("push.ca_file", path)?);
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
        .map_err(|source| NotifierStartError::Certificates { path: path.clone(), source })
}
