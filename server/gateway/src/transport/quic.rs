//! The QUIC endpoint. Each device opens one bidirectional stream on its connection.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use quinn::{
    Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TokioRuntime, TransportConfig, VarInt,
    crypto::rustls::QuicServerConfig,
};

use crate::limits::{
    QUIC_IDLE_TIMEOUT_IN_KEEPALIVES, QUIC_IDLE_TIMEOUT_MIN, QUIC_RECEIVE_WINDOW, QUIC_SEND_WINDOW,
};

pub(super) fn bind(
    tls: rustls::ServerConfig,
    address: SocketAddr,
    keepalive: Duration,
) -> io::Result<Endpoint> {
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(build_transport_config(keepalive)));
    let socket = UdpSocket::bind(address)?;
    Endpoint::new(EndpointConfig::default(), Some(config), socket, Arc::new(TokioRuntime))
}

fn build_transport_config(keepalive: Duration) -> TransportConfig {
    let idle_timeout = (keepalive * QUIC_IDLE_TIMEOUT_IN_KEEPALIVES).max(QUIC_IDLE_TIMEOUT_MIN);
    let mut config = TransportConfig::default();
    let window = VarInt::from_u32(QUIC_RECEIVE_WINDOW);
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(window)
        .receive_window(window)
        .send_window(QUIC_SEND_WINDOW)
        .max_idle_timeout(IdleTimeout::try_from(idle_timeout).ok());
    config
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use quinn::ClientConfig;
    use rustls::{
        RootCertStore,
        pki_types::{CertificateDer, pem::PemObject as _},
    };
    use switchboard_process::tls::{
        CertificateAuthority, CertificateRequest, CertificateRole, Identity,
    };
    use tokio::time::{pause, resume, sleep};

    use super::*;

    /// Makes the configuration of a gateway, and the configuration of a device that trusts it.
    fn build_tls_configs() -> (rustls::ServerConfig, ClientConfig) {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "Test CA", 1).unwrap();
        let request = CertificateRequest {
            name: "gateway".to_owned(),
            roles: vec![CertificateRole::Gateway],
            hosts: vec!["localhost".to_owned()],
            days: 1,
        };
        let issued = authority.issue(&request).unwrap();
        let (certificate, key) = issued.save(dir.path(), "gateway").unwrap();
        let gateway = Identity::load(&certificate, &key).unwrap().server_config(&[]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(authority.certificate()).unwrap()).unwrap();
        (gateway, ClientConfig::with_root_certificates(Arc::new(roots)).unwrap())
    }

    #[tokio::test]
    async fn a_connection_stays_open_between_two_pings_of_the_longest_keepalive() {
        let keepalive = Duration::from_secs(3_600);
        let (gateway_config, mut device_config) = build_tls_configs();
        // As in `Trust::quic_config` of the device crate.
        let mut transport = TransportConfig::default();
        transport
            .max_idle_timeout(None)
            .max_concurrent_bidi_streams(0_u32.into())
            .max_concurrent_uni_streams(0_u32.into());
        device_config.transport_config(Arc::new(transport));
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let gateway = bind(gateway_config, loopback, keepalive).unwrap();
        let device = Endpoint::client(loopback).unwrap();
        let address = gateway.local_addr().unwrap();
        let connecting = device.connect_with(device_config, address, "localhost").unwrap();
        let accepting = async { gateway.accept().await.unwrap().await };
        let (to_gateway, to_device) = tokio::try_join!(connecting, accepting).unwrap();

        // While the clock is paused, this takes no time.
        pause();
        sleep(keepalive / 2).await;
        resume();
        let (mut ping, _pong) = to_gateway.open_bi().await.unwrap();
        ping.write_all(b"ping").await.unwrap();
        let (_pong, mut ping) = to_device.accept_bi().await.unwrap();
        ping.read_exact(&mut [0; 4]).await.unwrap();
    }
}
