//! Warns before and after the certificate of the process expires.

use std::time::{SystemTime, UNIX_EPOCH};

use switchboard_transport::Credentials;
use tracing::warn;

use crate::{
    ProcessCertificate,
    limits::{EXPIRY_CHECK_INTERVAL, EXPIRY_WARNING_INTERVAL},
    log_lines::LogThrottle,
};

/// Keeps the certificate expiry metric up to date. Logs a periodic warning once less than a quarter
/// of the validity period is left. Does not return.
pub(super) async fn watch(credentials: Credentials) {
    let throttle = LogThrottle::new(EXPIRY_WARNING_INTERVAL);
    loop {
        let certificate = credentials.certificate();
        if let Some(certificate) = certificate.and_then(|der| ProcessCertificate::read(&der)) {
            metrics::gauge!("switchboard_certificate_expires_timestamp_seconds")
                .set(certificate.expires_at as f64);
            if let Some(warning) = expiry_warning(&certificate, SystemTime::now())
                && throttle.allows_line()
            {
                let ProcessCertificate { name, expires_at, .. } = certificate;
                warn!(name, expires_at, "{warning}: run `switchboard cert issue`");
            }
        }
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}

/// Returns the warning to log, or `None` while at least a quarter of the validity period is left.
fn expiry_warning(certificate: &ProcessCertificate, now: SystemTime) -> Option<&'static str> {
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().cast_signed());
    let validity = certificate.expires_at - certificate.valid_from;
    match certificate.expires_at - now {
        ..0 => Some("certificate has expired"),
        time_left if time_left < validity / 4 => Some("certificate expires soon"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_warning_says_whether_the_certificate_has_expired() {
        let (name, roles) = (String::new(), Vec::new());
        let certificate = ProcessCertificate { name, roles, valid_from: 1_000, expires_at: 1_400 };
        let warning_at =
            |seconds| expiry_warning(&certificate, UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(warning_at(1_300), None);
        assert_eq!(warning_at(1_301), Some("certificate expires soon"));
        assert_eq!(warning_at(1_400), Some("certificate expires soon"));
        assert_eq!(warning_at(1_401), Some("certificate has expired"));
    }
}
