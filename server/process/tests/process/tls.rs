//! Tests which versions of TLS each kind of port accepts.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    version::{TLS12, TLS13},
};
use switchboard_process::tls::{
    CertificateAuthority, CertificateRequest, CertificateRole, CredentialFiles, Identity,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Connects a client that has only this version. Returns the error of the server.
async fn shake_hands(
    server: Arc<ServerConfig>,
    roots: RootCertStore,
    version: &'static SupportedProtocolVersion,
) -> Result<(), String> {
    let client = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (near, far) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from("localhost").unwrap();
    let connecting = Box::pin(TlsConnector::from(Arc::new(client)).connect(name, near));
    let (_, accepted) = tokio::join!(connecting, Box::pin(TlsAcceptor::from(server).accept(far)));
    accepted.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn only_the_redis_port_accepts_tls_1_2() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let name = "node".to_owned();
    let hosts = vec!["localhost".to_owned()];
    let request = CertificateRequest { name, roles: vec![CertificateRole::Node], hosts, days: 1 };
    let (certificate, key) = authority.issue(&request).unwrap().save(dir.path(), "node").unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.certificate()).unwrap()).unwrap();
    let identity = Identity::load(&certificate, &key).unwrap();

    let redis = Arc::new(identity.server_config_with_tls12().unwrap());
    for version in [&TLS12, &TLS13] {
        shake_hands(redis.clone(), roots.clone(), version).await.unwrap();
    }
    let files = CredentialFiles {
        cluster_ca: Some(dir.path().join("ca.pem")),
        cluster_cert: Some(certificate),
        cluster_key: Some(key),
    };
    let between_processes = files.load().unwrap().server_config().unwrap();
    for server in [Arc::new(identity.server_config(&[]).unwrap()), between_processes] {
        let error = shake_hands(server, roots.clone(), &TLS12).await.unwrap_err();
        assert!(error.contains("incompatible"), "{error}");
    }
}
