//! Sets up the channels for wake-ups: the webhook and Web Push.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use hyper::Uri;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use switchboard_api::v1::forget_push_token_request;
use switchboard_process::http_client::tls_config;
use switchboard_sdk::Client;
use switchboard_transport::{decode_text, normalize_pem};
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use super::{
    http_sender::{HttpSender, RequestOutcome, RetryOptions},
    metrics::ChannelMetrics,
    schedule::DueDevice,
    shared_schedule::SharedSchedule,
    wake_up_queue::WakeUpQueue,
    web_push::{VapidKeyError, VapidSigner, WebPushRequest, WebPushSender},
    webhook::{self, SecretsError, WebhookSecrets, WebhookSender, WebhookWakeUp},
};
use crate::{
    config::PushConfig,
    limits::{WEB_PUSHES_IN_FLIGHT_MAX, WEBHOOK_REQUESTS_IN_FLIGHT_MAX, WEBHOOK_WAKE_UPS_MAX},
};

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
        source: rustls::pki_types::pem::Error,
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

/// The queues of the configured channels. Their tasks end when the queues are dropped.
pub(super) struct ChannelQueues {
    pub(super) webhook: Option<WakeUpQueue<WebhookWakeUp>>,
    /// One queue for each allowed push service, so that a slow service does not delay the others.
    /// Empty without a VAPID key.
    pub(super) web_push: Vec<WakeUpQueue<WebPushRequest>>,
}

/// Starts a queue for each configured channel. Returns `None` if there is no channel.
pub(super) fn open_channels(
    config: &PushConfig,
    schedule: &Arc<SharedSchedule>,
    store: &Client,
    tasks: &TaskTracker,
) -> Result<Option<ChannelQueues>, NotifierStartError> {
    if config.webhook.is_none() && config.vapid_key_file.is_none() {
        return Ok(None);
    }
    let tls = tls_config(read_certificates(config)?)?;
    let http_sender = |attempts_max, outcome_if_gone, credentials, metrics: &ChannelMetrics| {
        let retry_options = RetryOptions {
            attempts_max,
            timeout: Duration::from_millis(config.timeout_ms),
            backoff_min: config.backoff_min(),
            backoff_max: config.backoff_max(),
        };
        let (shutdown, retries) = (schedule.shutdown.clone(), metrics.retries.clone());
        HttpSender::new(tls.clone(), retry_options, outcome_if_gone, credentials, shutdown, retries)
    };
    let credentials = "`push.webhook` and `push.webhook_secret_file`";
    // The statuses 404 and 410 mean that the URL of the webhook is wrong. They say nothing about a
    // device.
    let outcome_if_gone = RequestOutcome::Unauthorized;
    let http =
        http_sender(config.attempts_max, outcome_if_gone, credentials, &schedule.metrics.webhook);
    let webhook = open_webhook(config, http)?;
    // The sender does not retry Web Push requests. Each request is for a single device, so the
    // schedule can retry the wake-up instead.
    let credentials = "`push.vapid_key_file` and `push.vapid_subject`";
    let http = http_sender(1, RequestOutcome::Gone, credentials, &schedule.metrics.web_push);
    let web_push = open_web_push(config, http)?.map(Arc::new);
    let services = config.web_push_hosts.iter();
    Ok(Some(ChannelQueues {
        webhook: webhook.map(|sender| start_webhook_queue(sender, schedule.clone(), tasks)),
        web_push: services
            .filter_map(|_| {
                let (sender, schedule) = (web_push.clone()?, schedule.clone());
                Some(start_web_push_queue(sender, schedule, store.clone(), tasks))
            })
            .collect(),
    }))
}

/// Records the outcome of a wake-up in the metrics, and reschedules the wake-up if it failed.
fn complete_wake_up(
    schedule: &SharedSchedule,
    metrics: &ChannelMetrics,
    due: DueDevice,
    outcome: RequestOutcome,
) {
    metrics.count(outcome);
    if let RequestOutcome::Failed { attempts, retry_after } = outcome {
        let is_scheduled = schedule.retry(due, attempts, retry_after);
        let counter = if is_scheduled { &metrics.retries } else { &metrics.dropped };
        counter.increment(1);
    }
}

fn open_webhook(
    config: &PushConfig,
    http: HttpSender,
) -> Result<Option<WebhookSender>, NotifierStartError> {
    // Validation ensures that `webhook_secret_file` is set whenever `webhook` is.
    let (Some(url), Some(path)) = (&config.webhook, &config.webhook_secret_file) else {
        return Ok(None);
    };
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

fn start_webhook_queue(
    sender: WebhookSender,
    schedule: Arc<SharedSchedule>,
    tasks: &TaskTracker,
) -> WakeUpQueue<WebhookWakeUp> {
    let sender = Arc::new(sender);
    let send = move |wake_ups: Vec<WebhookWakeUp>| {
        let (sender, schedule) = (sender.clone(), schedule.clone());
        async move {
            let outcome = sender.send(|id| webhook::encode_wake_ups(id, &wake_ups)).await;
            for wake_up in wake_ups {
                complete_wake_up(&schedule, &schedule.metrics.webhook, wake_up.due, outcome);
            }
        }
    };
    WakeUpQueue::start(tasks, WEBHOOK_REQUESTS_IN_FLIGHT_MAX, WEBHOOK_WAKE_UPS_MAX, send)
}

fn start_web_push_queue(
    sender: Arc<WebPushSender>,
    schedule: Arc<SharedSchedule>,
    store: Client,
    tasks: &TaskTracker,
) -> WakeUpQueue<WebPushRequest> {
    let send = move |requests: Vec<WebPushRequest>| {
        let (sender, schedule, store) = (sender.clone(), schedule.clone(), store.clone());
        async move {
            for request in requests {
                let outcome = sender.send(&request).await;
                let WebPushRequest { due, push_token, .. } = request;
                if outcome == RequestOutcome::Gone {
                    forget_push_token(&store, &due, push_token).await;
                }
                complete_wake_up(&schedule, &schedule.metrics.web_push, due, outcome);
            }
        }
    };
    WakeUpQueue::start(tasks, WEB_PUSHES_IN_FLIGHT_MAX, 1, send)
}

/// Removes an invalid push token from the store. If this fails, the next wake-up of the device
/// finds the token invalid again, and repeats the removal.
async fn forget_push_token(store: &Client, due: &DueDevice, push_token: String) {
    let device = Some(due.device.clone());
    let item = forget_push_token_request::Item { device, push_token };
    if let Err(error) = store.forget_push_token(vec![item]).await {
        debug!(%error, "invalid push token not removed");
    }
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
        .collect::<Result<_, _>>()
        .map_err(|source| NotifierStartError::Certificates { path: path.clone(), source })
}
