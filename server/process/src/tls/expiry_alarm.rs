//! The alarm `certificate` of a gateway or a chat process.

use std::sync::Arc;

use switchboard_service::{
    CertificateDates, explain_nearest_expiry, limits::EXPIRY_CHECK_INTERVAL, unix_seconds,
};

use super::{Credentials, Identity};

/// Calls `set_alarm` regularly, with a text while a certificate ends soon or has ended. Does not return.
pub async fn report_expiry(
    credentials: Credentials,
    of_devices: Option<Arc<Identity>>,
    set_alarm: impl Fn(&'static str, Option<String>),
) {
    loop {
        let mut certificates = CertificateDates::of_credentials(&credentials);
        certificates.extend(of_devices.as_ref().and_then(|it| it.dates("tls_cert")));
        set_alarm("certificate", explain_nearest_expiry(&certificates, unix_seconds()));
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}
