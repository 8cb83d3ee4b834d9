//! Talks to the provider that rustls has built in, as its client and as its server.

use std::io::{Read as _, Write as _};

use rcgen::{CertificateParams, KeyPair};
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig,
    ServerConnection, crypto::aws_lc_rs::default_provider, pki_types::PrivateKeyDer,
    sign::CertifiedKey, version::TLS13,
};

use super::*;

fn certify(key: &KeyPair) -> rcgen::Certificate {
    CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(key).unwrap()
}

fn encode(key: &KeyPair) -> PrivateKeyDer<'static> {
    key.serialize_der().try_into().unwrap()
}

fn take_output(connection: &mut Connection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut bytes).unwrap();
    }
    bytes
}

fn deliver(mut bytes: &[u8], connection: &mut Connection) -> Result<(), Error> {
    while !bytes.is_empty() {
        connection.read_tls(&mut bytes).unwrap();
        connection.process_new_packets()?;
    }
    Ok(())
}

fn connect(client: CryptoProvider, server: CryptoProvider, key: &KeyPair) -> [Connection; 2] {
    let certificate = certify(key).der().clone();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let client = ClientConfig::builder_with_provider(client.into())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server = ServerConfig::builder_with_provider(server.into())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], encode(key))
        .unwrap();
    let name = "localhost".try_into().unwrap();
    let mut client = Connection::from(ClientConnection::new(client.into(), name).unwrap());
    let mut server = Connection::from(ServerConnection::new(server.into()).unwrap());
    while client.wants_write() {
        deliver(&take_output(&mut client), &mut server).unwrap();
        deliver(&take_output(&mut server), &mut client).unwrap();
    }
    [client, server]
}

fn check_both_roles(own: &CryptoProvider, key: &KeyPair) {
    for (client, server) in [(own.clone(), default_provider()), (default_provider(), own.clone())] {
        let [mut client, mut server] = connect(client, server, key);
        for text in [b"one", b"two"] {
            client.writer().write_all(text).unwrap();
            deliver(&take_output(&mut client), &mut server).unwrap();
            let mut received = [0; 3];
            server.reader().read_exact(&mut received).unwrap();
            assert_eq!(&received, text);
        }
        client.writer().write_all(b"changed on its way").unwrap();
        let mut record = take_output(&mut client);
        record[8] ^= 1;
        assert_eq!(deliver(&record, &mut server), Err(Error::DecryptError));
    }
}

#[test]
fn every_suite_works_with_every_group() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    for suite in build_provider().cipher_suites {
        for group in build_provider().kx_groups {
            let own = CryptoProvider {
                cipher_suites: vec![suite],
                kx_groups: vec![group],
                ..build_provider()
            };
            check_both_roles(&own, &key);
        }
    }
}

#[test]
fn every_kind_of_key_signs_and_must_match_its_certificate() {
    let other = certify(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    for kind in [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_RSA_SHA256,
    ] {
        let key = KeyPair::generate_for(kind).unwrap();
        check_both_roles(&build_provider(), &key);
        let pair =
            CertifiedKey::from_der(vec![other.der().clone()], encode(&key), &build_provider());
        assert!(matches!(pair, Err(Error::InconsistentKeys(_))), "{kind:?}");
    }
}

#[test]
fn short_long_and_zero_shares_are_refused() {
    for group in build_provider().kx_groups {
        let share = group.start().unwrap().pub_key().to_vec();
        for invalid in [&[], &share[1..], &[&share[..], &[1]].concat(), &vec![0; share.len()]] {
            assert!(group.start_and_complete(invalid).is_err(), "{group:?}");
            assert!(group.start().unwrap().complete(invalid).is_err(), "{group:?}");
        }
    }
}

#[test]
fn both_providers_prefer_the_same_key_exchanges() {
    let providers = [build_provider(), prefer_fast_curves(default_provider())];
    let [own, built_in] =
        providers.map(|it| Vec::from_iter(it.kx_groups.iter().map(|group| group.name())));
    assert_eq!(own, built_in);
}
