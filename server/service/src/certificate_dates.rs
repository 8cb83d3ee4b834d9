//! When the certificates of a process end, and what an operator is told about that.

use std::time::{SystemTime, UNIX_EPOCH};

use switchboard_transport::Credentials;
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer as _,
    time::ASN1Time,
};

use crate::{ProcessCertificate, limits::EXPIRY_ALARM_SECONDS};

const AUTHORITY: &str = "cluster_ca";

/// The life of a certificate that a process uses. Times are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateDates {
    /// The setting that names the file.
    pub setting: &'static str,
    pub valid_from: i64,
    pub expires_at: i64,
}

impl CertificateDates {
    /// `None` if the DER certificate is malformed.
    #[must_use]
    pub fn read(setting: &'static str, der: &[u8]) -> Option<Self> {
        let ProcessCertificate { valid_from, expires_at, .. } = ProcessCertificate::read(der)?;
        Some(Self { setting, valid_from, expires_at })
    }

    /// The certificate between processes, and its authority. Reads no file.
    #[must_use]
    pub fn of_credentials(credentials: &Credentials) -> Vec<Self> {
        let Some((own, authorities)) = credentials.loaded_certificates() else { return Vec::new() };
        let issuers = authorities.iter().filter(|authority| is_issuer(authority, &own));
        let issuers = issuers.filter_map(|der| Self::read(AUTHORITY, der));
        let own = Self::read("cluster_cert", &own);
        own.into_iter().chain(issuers.max_by_key(|it| it.expires_at)).collect()
    }

    #[must_use]
    pub fn has_expired(&self, now: i64) -> bool {
        self.expires_at < now
    }

    /// The text of an alarm, if the certificate has expired or soon will.
    fn explain_expiry(&self, now: i64) -> Option<String> {
        let life = self.expires_at - self.valid_from;
        if self.expires_at - now >= EXPIRY_ALARM_SECONDS.min(life / 4) {
            return None;
        }
        let date = format_date(self.expires_at);
        let state = if self.has_expired(now) {
            format!("has expired on {date}, so new connections fail")
        } else {
            format!("expires on {date}")
        };
        let remedy = if self.setting == AUTHORITY {
            "replace the authority"
        } else {
            "renew it, with `switchboard cert renew` if it is from `switchboard cert` or `cluster \
             prepare`"
        };
        Some(format!("the certificate in `{}` {state}: {remedy}", self.setting))
    }
}

/// Two authorities may have one name, so the ids of their keys count too.
fn is_issuer(authority: &[u8], issued: &[u8]) -> bool {
    let [Ok((_, authority)), Ok((_, issued))] = [authority, issued].map(X509Certificate::from_der)
    else {
        return false;
    };
    let named_key = issued.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref(),
        _ => None,
    });
    let own_key = authority.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id),
        _ => None,
    });
    authority.subject() == issued.issuer()
        && named_key.zip(own_key).is_none_or(|(named, own)| named == own)
}

/// The text of the alarm about the certificate that ends first, if any of them needs one.
#[must_use]
pub fn explain_nearest_expiry(certificates: &[CertificateDates], now: i64) -> Option<String> {
    let alarms =
        certificates.iter().filter_map(|it| Some((it.expires_at, it.explain_expiry(now)?)));
    alarms.min_by_key(|(expires_at, _)| *expires_at).map(|(_, text)| text)
}

/// The system's time, by which TLS judges certificates.
#[must_use]
pub fn unix_seconds() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().cast_signed())
}

/// Writes a time such as `2027-03-01 14:05 UTC`.
#[must_use]
pub fn format_date(unix_seconds: i64) -> String {
    match ASN1Time::from_timestamp(unix_seconds).map(|it| it.to_datetime()) {
        Ok(time) => format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute()),
        Err(_) => format!("Unix time {unix_seconds}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn lasting(days: i64) -> CertificateDates {
        CertificateDates { setting: "cluster_cert", valid_from: 0, expires_at: days * DAY }
    }

    #[test]
    fn the_alarm_comes_in_the_last_30_days_or_in_the_last_quarter_of_a_shorter_life() {
        for (days, alarm_from) in [(365, 335), (40, 30)] {
            assert_eq!(lasting(days).explain_expiry(alarm_from * DAY), None);
            assert!(lasting(days).explain_expiry(alarm_from * DAY + 1).is_some());
        }
    }

    #[test]
    fn the_alarm_names_the_first_end_and_says_whether_it_has_passed() {
        let certificates = [lasting(41), lasting(40)];
        let alarm_at = |now| explain_nearest_expiry(&certificates, now).unwrap();
        assert!(alarm_at(40 * DAY).contains("`cluster_cert` expires on 1970-02-10 00:00 UTC"));
        assert!(alarm_at(40 * DAY + 1).contains("has expired on 1970-02-10"));
    }
}
