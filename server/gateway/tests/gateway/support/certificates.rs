//! Certificates for the gateways of tests.

use switchboard_device::Trust;
use switchboard_gateway::GatewayConfig;
use switchboard_harness::ANY_PORT;
use switchboard_process::tls::{CertificateAuthority, CertificateRequest, CertificateRole};
use tempfile::TempDir;

/// A certificate for loopback, and the authority that has signed it.
pub(crate) struct Certificates {
    dir: TempDir,
    pub(crate) trust: Trust,
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "Test CA", 1).unwrap();
        authority.issue(&request()).unwrap().save(dir.path(), "gateway").unwrap();
        let trust = Trust::authority(authority.certificate()).unwrap();
        Self { dir, trust }
    }

    /// Enables TLS and QUIC with this certificate.
    pub(crate) fn configure(&self, config: &mut GatewayConfig) {
        config.listen_tls = Some(ANY_PORT);
        config.listen_quic = Some(ANY_PORT);
        config.tls_cert = Some(self.dir.path().join("gateway.pem"));
        config.tls_key = Some(self.dir.path().join("gateway.key"));
        config.tls_reload_ms = 100;
    }

    /// Replaces the certificate with one that another authority has signed. Returns the
    /// certificates of that authority.
    pub(crate) fn replace_by_another_authority(&self) -> Self {
        let others = Self::new();
        let authority = CertificateAuthority::open(others.dir.path()).unwrap();
        authority.issue(&request()).unwrap().replace(self.dir.path(), "gateway").unwrap();
        others
    }
}

fn request() -> CertificateRequest {
    CertificateRequest {
        name: "gateway".to_owned(),
        roles: vec![CertificateRole::Gateway],
        hosts: vec!["127.0.0.1".to_owned()],
        days: 1,
    }
}
