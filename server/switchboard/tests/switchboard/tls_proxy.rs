//! Devices behind a proxy that ends TLS.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, crypto::aws_lc_rs, version::TLS12};
use switchboard_harness::parse_json;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::{DevServer, run, run_successfully, text};

/// Starts a proxy to `gateway` that speaks only TLS 1.2, and writes its certificate to `ca`.
/// Returns its address.
async fn start_proxy(gateway: String, ca: &Path) -> String {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(ca, issued.cert.pem()).unwrap();
    let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut device) = acceptor.accept(tcp).await else { continue };
            let mut gateway = TcpStream::connect(&gateway).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut device, &mut gateway).await;
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_connects_through_a_proxy_without_tls_1_3() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    for (scheme, listener) in [("tls", "gateway-tcp"), ("wss", "gateway-ws")] {
        let ca = data.path().join("proxy.pem");
        let proxy = format!("{scheme}://{}", start_proxy(dev.address(listener), &ca).await);
        let send = ["device", "--as", "alice", "--gateway", &proxy, "send", "bob", scheme];
        let send_trusting = |ca: &Path| {
            let (device, send) = send.split_at(5);
            run([device, &["--ca", ca.to_str().unwrap()], send].concat())
        };
        let refused = send_trusting(&data.path().join("tls/ca.pem"));
        assert!(text(&refused.stderr).contains("UnknownIssuer"), "{}", text(&refused.stderr));
        let sent = send_trusting(&ca);
        assert!(sent.status.success(), "{}", text(&sent.stderr));
        let received = run_successfully(dev.device_args("bob", &["recv"]));
        assert_eq!(parse_json(&received)["text"], scheme);
    }
}
