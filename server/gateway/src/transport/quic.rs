//! The QUIC endpoint. Each device opens one bidirectional stream on its connection.

use std::{
    fs, io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use aws_lc_rs::hmac;
use quinn::{
    Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TokioRuntime, TransportConfig, VarInt,
    crypto::rustls::QuicServerConfig,
};
use quinn_proto::RandomConnectionIdGenerator;

use crate::{
    config::GatewayConfig,
    limits::{QUIC_IDLE_TIMEOUT_IN_KEEPALIVES, QUIC_RECEIVE_WINDOW, QUIC_SEND_WINDOW},
};

/// The shortest idle timeout of QUIC. A device that waits for its Welcome does not know the
/// keepalive interval yet.
const QUIC_IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// The shortest time between two stateless resets of QUIC. After a crash, every device needs one.
const QUIC_RESET_INTERVAL_MIN: Duration = Duration::from_micros(200);

/// The length of a QUIC connection id. An id must never repeat, because its stateless reset stays
/// valid across restarts.
const QUIC_CONNECTION_ID_BYTES: usize = 16;

/// The key of stateless resets (RFC 9000, section 10.3). It survives a restart.
///
/// A gateway that crashes does not close its QUIC connections. After the restart, it answers their
/// next packet with a reset, which the device accepts only if it was made with the same key.
pub(super) struct StatelessResetKey(hmac::Key);

impl StatelessResetKey {
    /// Derives the key from the gateway's private key, name, addresses and host name.
    ///
    /// Gateways that share a certificate must not share this key. Otherwise anyone could get a
    /// valid reset from one gateway for a live connection of another (RFC 9000, section 21.11).
    pub(super) fn of_gateway(config: &GatewayConfig) -> io::Result<Self> {
        let GatewayConfig { name, advertise, listen, listen_quic, tls_key, .. } = config;
        let private_key = fs::read(tls_key.as_ref().ok_or(io::ErrorKind::NotFound)?)?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let gateway = serde_json::to_vec(&(name, advertise, listen, listen_quic, host))?;
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &private_key), &gateway);
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, key.as_ref())))
    }
}

pub(super) fn bind(
    tls: rustls::ServerConfig,
    reset_key: StatelessResetKey,
    address: SocketAddr,
    keepalive: Duration,
) -> io::Result<Endpoint> {
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(build_transport_config(keepalive)));
    let socket = UdpSocket::bind(address)?;
    Endpoint::new(build_endpoint_config(reset_key), Some(config), socket, Arc::new(TokioRuntime))
}

fn build_endpoint_config(reset_key: StatelessResetKey) -> EndpointConfig {
    let mut config = EndpointConfig::new(Arc::new(reset_key.0));
    // quinn's default generator has only 2^24 ids, and ignores the ids of an earlier process.
    config
        .cid_generator(|| Box::new(RandomConnectionIdGenerator::new(QUIC_CONNECTION_ID_BYTES)))
        .min_reset_interval(QUIC_RESET_INTERVAL_MIN);
    config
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
pub(crate) mod tests {
    use std::net::Ipv4Addr;

    use quinn::{ClientConfig, ConnectionError};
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

    /// The reset key of a gateway with this name and this private key.
    fn reset_key_of(name: &str, private_key: &str) -> StatelessResetKey {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, private_key).unwrap();
        let name = Some(name.to_owned());
        let tls_key = Some(file.path().to_owned());
        StatelessResetKey::of_gateway(&GatewayConfig { name, tls_key, ..Default::default() })
            .unwrap()
    }

    /// Binds the endpoint of a gateway, and that of a device which trusts it.
    pub(crate) fn bind_gateway_and_device() -> (Endpoint, Endpoint) {
        let (gateway_config, device_config) = build_tls_configs();
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let keepalive = Duration::from_secs(30);
        let gateway = bind(gateway_config, reset_key_of("a", "key"), loopback, keepalive).unwrap();
        let mut device = Endpoint::client(loopback).unwrap();
        device.set_default_client_config(device_config);
        (gateway, device)
    }

    #[test]
    fn gateways_with_another_name_or_private_key_have_another_reset_key() {
        let sign = |name, key| hmac::sign(&reset_key_of(name, key).0, b"").as_ref().to_vec();
        assert_eq!(sign("a", "key"), sign("a", "key"));
        assert_ne!(sign("a", "key"), sign("b", "key"));
        assert_ne!(sign("a", "key"), sign("a", "other key"));
    }

    #[tokio::test]
    async fn a_restarted_gateway_resets_the_connections_of_the_crashed_one() {
        let (gateway_config, device_config) = build_tls_configs();
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let start = || {
            let keepalive = Duration::from_secs(30);
            bind(gateway_config.clone(), reset_key_of("a", "key"), loopback, keepalive).unwrap()
        };
        let crashed = start();
        let restarted = start();
        // The port outlives the crash: it is passed from one endpoint to the other.
        let port = UdpSocket::bind(loopback).unwrap();
        crashed.rebind(port.try_clone().unwrap()).unwrap();
        let device = Endpoint::client(loopback).unwrap();
        let connecting =
            device.connect_with(device_config, port.local_addr().unwrap(), "localhost").unwrap();
        let accepting = async { crashed.accept().await.unwrap().await };
        let (to_gateway, _to_device) = tokio::try_join!(connecting, accepting).unwrap();

        // quinn also reads its previous socket, so the port is given up in two steps.
        for _ in 0..2 {
            crashed.rebind(UdpSocket::bind(loopback).unwrap()).unwrap();
        }
        restarted.rebind(port).unwrap();
        let (mut ping, _pong) = to_gateway.open_bi().await.unwrap();
        ping.write_all(b"ping").await.unwrap();
        assert_eq!(to_gateway.closed().await, ConnectionError::Reset);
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
        let gateway = bind(gateway_config, reset_key_of("a", "key"), loopback, keepalive).unwrap();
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
