//! Checks the tokens of logins and renewals as configured.

use std::{path::Path, sync::Arc, time::Duration};

use switchboard_api::{alarm, device::v1::Hello, limits::TOKEN_BYTES_MAX};
use switchboard_process::http_client::{HttpClient, tls_config};
use switchboard_sdk::Alarms;

use super::{
    TokenVerifier,
    auth_service::AuthService,
    claims::{ExpectedClaims, TokenGrant},
    login_keys::{KeySource, LoginKeyError, LoginKeys},
    refusal::TokenRefusal,
};
use crate::{config::GatewayConfig, metrics::GatewayMetrics};

/// Why login tokens cannot be checked as configured.
#[derive(Debug, thiserror::Error)]
pub enum TokenCheckerError {
    /// A file with keys cannot be used.
    #[error(transparent)]
    Keys(#[from] LoginKeyError),
    /// A URL is not valid.
    #[error("invalid URL in `auth_keys` or `auth_url`: {0}")]
    Url(#[from] hyper::http::uri::InvalidUri),
    /// TLS cannot be set up.
    #[error("cannot set up TLS for `auth_keys` or `auth_url`: {0}")]
    Tls(#[from] rustls::Error),
}

impl TokenCheckerError {
    /// Whether an operator must correct a setting or the content of a file before a restart.
    pub(crate) fn is_configuration_error(&self) -> bool {
        match self {
            Self::Keys(LoginKeyError::Keys { .. }) | Self::Url(_) => true,
            Self::Keys(LoginKeyError::Read { .. } | LoginKeyError::Threads(_)) | Self::Tls(_) => {
                false
            }
        }
    }
}

/// Checks login tokens with the configured keys, the service at `auth_url`, and the embedding
/// application's `TokenVerifier`.
#[derive(Debug)]
pub(crate) struct TokenChecker {
    /// The check of an application that embeds the gateway. A token must pass it before the other
    /// checks.
    verifier: TokenVerifier,
    keys: Option<Arc<LoginKeys>>,
    service: Option<AuthService>,
}

impl TokenChecker {
    pub(crate) fn new(
        config: &GatewayConfig,
        verifier: TokenVerifier,
    ) -> Result<Self, TokenCheckerError> {
        if !config.checks_tokens() {
            return Ok(Self { verifier, keys: None, service: None });
        }
        let mut sources = Vec::new();
        for source in config.auth_keys.iter().chain(&config.discovery_urls()) {
            if source.contains("://") {
                sources.push(KeySource::Url(source.parse()?));
            } else {
                sources.push(KeySource::File(Path::new(source).to_owned()));
            }
        }
        sources.extend(config.auth_secret_file.clone().map(KeySource::Secret));
        sources.extend(config.additional_auth_key.clone().map(KeySource::File));
        let expected = ExpectedClaims {
            issuers: config.auth_issuer.clone(),
            audiences: config.auth_audience.clone(),
            user_claim: config.auth_user_claim.clone(),
        };
        let http = Arc::new(HttpClient::new(tls_config([])?));
        let url = config.auth_url.as_ref().map(|url| url.parse()).transpose()?;
        let service =
            url.map(|url| AuthService::new(url, expected.user_claim.clone(), http.clone()));
        let has_keys = !sources.is_empty();
        let keys = has_keys.then(|| LoginKeys::load(sources, expected, http).map(Arc::new));
        Ok(Self { verifier, keys: keys.transpose()?, service })
    }

    /// Whether any token can be accepted now.
    pub(crate) fn is_ready(&self) -> bool {
        self.service.is_some() || self.keys.as_ref().is_none_or(|keys| keys.has_key())
    }

    /// Raises or clears the alarms about the keys and about `auth_url`.
    pub(crate) fn update_alarms(&self, alarms: &Alarms) {
        if let Some(keys) = &self.keys {
            alarms.set_with_verdict(alarm::LOGIN_KEYS, keys.alarm(), keys.has_empty_source());
        }
        if let Some(service) = &self.service {
            alarms.set_with_verdict(alarm::AUTH_URL, service.alarm(), service.has_failed_lately());
        }
    }

    /// Loads the keys again when they change. Returns only if no keys are configured.
    pub(crate) async fn keep_keys_current(self: Arc<Self>, interval: Duration) {
        if let Some(keys) = self.keys.clone() {
            keys.keep_current(interval).await;
        }
    }

    /// Checks that the token of `hello` is valid for its user and device. Counts refusals.
    pub(crate) async fn check(&self, hello: &Hello) -> Result<TokenGrant, TokenRefusal> {
        let result = self.check_without_metrics(hello).await;
        result.inspect_err(|refusal| GatewayMetrics::count_refused_token(refusal.reason()))
    }

    async fn check_without_metrics(&self, hello: &Hello) -> Result<TokenGrant, TokenRefusal> {
        if hello.token.len() > TOKEN_BYTES_MAX {
            return Err(TokenRefusal::TooLong);
        }
        self.verifier.check(hello)?;
        let grant = match (&self.keys, &self.service) {
            (None, None) => return Ok(TokenGrant::UNLIMITED),
            _ if hello.token.is_empty() => return Err(TokenRefusal::Missing),
            (Some(keys), None) => keys.check(hello).await?,
            (None, Some(service)) => service.check(hello).await?,
            (Some(keys), Some(service)) => match keys.check(hello).await {
                Err(refusal) if refusal.is_unverifiable() => match service.check(hello).await {
                    // The token may be signed by a key that is not loaded yet, so let the device
                    // retry.
                    Err(TokenRefusal::Rejected) if refusal == TokenRefusal::KeyNotLoaded => {
                        return Err(refusal);
                    }
                    result => result?,
                },
                result => result?,
            },
        };
        Ok(grant)
    }
}
