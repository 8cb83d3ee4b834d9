//! Tests our own TLS provider against the one built into rustls, which the binary uses.
//!
//! A relay in this process ends mutual TLS on both sides, so each call tests both roles:
//!
//! ```text
//! switchboard value get ─▶ relay ─▶ switchboard dev
//! ```

use std::{fs, path::Path, sync::Arc};

use rcgen::{CertificateParams, Issuer, KeyPair, SanType, SignatureAlgorithm};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    server::WebPkiClientVerifier,
    version::TLS13,
};
use switchboard_api::v1::ScanValuesRequest;
use switchboard_harness::TIMEOUT;
use switchboard_process::tls::CertificateRole;
use switchboard_sdk::{Client, ClientOptions, Credentials};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::support::{DevServer, run_successfully};

const HOST: &str = "127.0.0.1";

/// Replaces the certificate that all processes share. A server loads it for its next connection.
fn issue_certificate(dir: &Path, algorithm: &'static SignatureAlgorithm) {
    use CertificateRole::{Chat, Gateway, Node, Operator};

    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let authority_key = KeyPair::from_pem(&read("ca.key")).unwrap();
    let authority = Issuer::from_ca_cert_pem(&read("ca.pem"), authority_key).unwrap();
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    for role in [Node, Chat, Gateway, Operator] {
        params.subject_alt_names.push(SanType::URI(role.uri().try_into().unwrap()));
    }
    let key = KeyPair::generate_for(algorithm).unwrap();
    fs::write(dir.join("all.pem"), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
    fs::write(dir.join("all.key"), key.serialize_pem()).unwrap();
}

fn configure_relay(dir: &Path, provider: Arc<CryptoProvider>) -> (TlsAcceptor, TlsConnector) {
    let chain = vec![CertificateDer::from_pem_file(dir.join("all.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(dir.join("all.key")).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.pem")).unwrap()).unwrap();
    let roots = Arc::new(roots);

    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain.clone(), key.clone_key())
        .unwrap();
    server.alpn_protocols = vec![b"h2".to_vec()];

    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    client.alpn_protocols = vec![b"h2".to_vec()];
    (TlsAcceptor::from(Arc::new(server)), TlsConnector::from(Arc::new(client)))
}

/// Returns the address of the relay.
async fn start_relay(dir: &Path, provider: Arc<CryptoProvider>, store: String) -> String {
    let (acceptor, connector) = configure_relay(dir, provider);
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut inbound) = acceptor.accept(tcp).await else { continue };
            let tcp = TcpStream::connect(&store).await.unwrap();
            let host = ServerName::try_from(HOST).unwrap();
            let mut outbound = connector.connect(host, tcp).await.unwrap();
            tokio::spawn(async move {
                let _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound).await;
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn the_provider_of_the_libraries_talks_to_the_binary_with_every_suite_group_and_key() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    run_successfully(["cert", "init", "--dir", dir.to_str().unwrap()]);
    issue_certificate(dir, &rcgen::PKCS_ECDSA_P256_SHA256);
    let files = ["ca.pem", "all.pem", "all.key"].map(|name| dir.join(name));
    let [ca, certificate, key] = files.each_ref().map(|file| file.to_str().unwrap());
    let flags = ["--cluster-ca", ca, "--cluster-cert", certificate, "--cluster-key", key];
    let dev = DevServer::start_with(&dir.join("data"), &flags);
    let store = dev.address("store-grpc");
    let call = |address: &str, args: &[&str]| {
        run_successfully([args, &["--store", address], &flags].concat())
    };
    call(&store, &["value", "put", "greeting", "hello"]);

    let load_credentials = || Credentials::load(&files[0], &files[1], &files[2]).unwrap();
    let provider = load_credentials().server_config().unwrap().crypto_provider().clone();
    for suite in &provider.cipher_suites {
        for group in &provider.kx_groups {
            println!("{suite:?} with {:?}", group.name());
            let narrowed = CryptoProvider {
                cipher_suites: vec![*suite],
                kx_groups: vec![*group],
                ..CryptoProvider::clone(&provider)
            };
            let relay = start_relay(dir, Arc::new(narrowed), store.clone()).await;
            assert_eq!(call(&relay, &["value", "get", "greeting"]), "hello");
        }
    }

    for algorithm in [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_RSA_SHA256,
    ] {
        println!("{algorithm:?}");
        issue_certificate(dir, algorithm);
        let relay = start_relay(dir, provider.clone(), store.clone()).await;
        assert_eq!(call(&relay, &["value", "get", "greeting"]), "hello");

        let options = ClientOptions::default().with_credentials(load_credentials());
        let seeds = [dev.address("store-grpc")];
        let client = Client::connect(&seeds, options.with_deadline(TIMEOUT)).unwrap();
        let page = client.scan_values(ScanValuesRequest::default()).await.unwrap();
        assert_eq!(page.values[0].data, "hello");
    }

    assert!(
        CryptoProvider::get_default().is_none(),
        "a test has installed a provider, which replaces that of the libraries"
    );
}
