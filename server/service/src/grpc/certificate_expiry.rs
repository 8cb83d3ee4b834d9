//! Warns before and after the certificate of the process expires.

use switchboard_transport::Credentials;
use tracing::warn;

use crate::{
    CertificateDates, explain_nearest_expiry,
    limits::{EXPIRY_CHECK_INTERVAL, EXPIRY_WARNING_INTERVAL},
    log_lines::LogThrottle,
    unix_seconds,
};

/// Keeps the metric of the expiry up to date, and repeats the alarm in the log. Does not return.
pub(super) async fn watch(credentials: Credentials) {
    let throttle = LogThrottle::new(EXPIRY_WARNING_INTERVAL);
    loop {
        // This loads changed files, also while nobody connects.
        drop(credentials.certificate());
        let certificates = CertificateDates::of_credentials(&credentials);
        if let Some(own) = certificates.first() {
            metrics::gauge!("switchboard_certificate_expires_timestamp_seconds")
                .set(own.expires_at as f64);
        }
        if let Some(alarm) = explain_nearest_expiry(&certificates, unix_seconds())
            && throttle.allows_line()
        {
            warn!("{alarm}");
        }
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}
