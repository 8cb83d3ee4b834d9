//! Warns before and after the certificate of the process expires.

use switchboard_transport::Credentials;
use tracing::warn;

use crate::{
    CertificateDates, explain_nearest_expiry,
    limits::{EXPIRY_CHECK_INTERVAL, EXPIRY_WARNING_INTERVAL, LAST_EXPIRY_CHECK_INTERVAL},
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
        let mut pause = EXPIRY_CHECK_INTERVAL;
        if let Some(own) = certificates.first() {
            if own.expires_at.abs_diff(unix_seconds()) <= 2 * EXPIRY_CHECK_INTERVAL.as_secs() {
                pause = LAST_EXPIRY_CHECK_INTERVAL;
            }
            metrics::gauge!("switchboard_certificate_expires_timestamp_seconds")
                .set(own.expires_at as f64);
        }
        if let Some(alarm) = explain_nearest_expiry(&certificates, unix_seconds())
            && throttle.allows_line()
        {
            warn!("{alarm}");
        }
        tokio::time::sleep(pause).await;
    }
}
