//! Key exchange on elliptic curves, alone and together with ML-KEM.

use aws_lc_rs::{agreement, kem};
use rustls::{
    Error, NamedGroup, PeerMisbehaved,
    crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup},
};

use super::to_tls_error;

const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);
const X25519_SHARE_BYTES: usize = 32;
/// The first byte of a point on a NIST curve, in the only form that TLS 1.3 allows.
const UNCOMPRESSED_POINT: u8 = 4;

static X25519: Curve = Curve { name: NamedGroup::X25519, algorithm: &agreement::X25519 };

/// The preferred group comes first.
pub(super) static GROUPS: [&dyn SupportedKxGroup; 4] = [
    &HybridGroup,
    &X25519,
    &Curve { name: NamedGroup::secp256r1, algorithm: &agreement::ECDH_P256 },
    &Curve { name: NamedGroup::secp384r1, algorithm: &agreement::ECDH_P384 },
];

#[derive(Clone, Copy, Debug)]
struct Curve {
    name: NamedGroup,
    algorithm: &'static agreement::Algorithm,
}

struct CurveExchange {
    curve: Curve,
    secret: agreement::PrivateKey,
    share: agreement::PublicKey,
}

impl SupportedKxGroup for Curve {
    fn name(&self) -> NamedGroup {
        self.name
    }

    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = agreement::PrivateKey::generate(self.algorithm).map_err(to_tls_error)?;
        let share = secret.compute_public_key().map_err(to_tls_error)?;
        Ok(Box::new(CurveExchange { curve: *self, secret, share }))
    }
}

impl ActiveKeyExchange for CurveExchange {
    fn group(&self) -> NamedGroup {
        self.curve.name
    }

    fn pub_key(&self) -> &[u8] {
        self.share.as_ref()
    }

    fn complete(self: Box<Self>, peer_share: &[u8]) -> Result<SharedSecret, Error> {
        // aws-lc-rs would accept further encodings.
        let has_right_form = self.curve.name == NamedGroup::X25519
            || peer_share.first() == Some(&UNCOMPRESSED_POINT);
        if !has_right_form || peer_share.len() != self.pub_key().len() {
            return Err(INVALID_SHARE);
        }
        let peer_key = agreement::UnparsedPublicKey::new(self.curve.algorithm, peer_share);
        agreement::agree(&self.secret, peer_key, INVALID_SHARE, |secret| Ok(secret.into()))
    }
}

/// X25519MLKEM768. In both shares and in the secret, the part of ML-KEM comes first.
#[derive(Debug)]
struct HybridGroup;

struct HybridExchange {
    kem_key: kem::DecapsulationKey,
    curve: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

fn split_share(share: &[u8]) -> Result<(&[u8], &[u8; X25519_SHARE_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

fn join_secrets(of_kem: &kem::SharedSecret, of_curve: &SharedSecret) -> SharedSecret {
    [of_kem.as_ref(), of_curve.secret_bytes()].concat().into()
}

impl SupportedKxGroup for HybridGroup {
    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let kem_key = kem::DecapsulationKey::generate(&kem::ML_KEM_768).map_err(to_tls_error)?;
        let kem_share = kem_key.encapsulation_key().and_then(|key| key.key_bytes());
        let curve = X25519.start()?;
        let share = [kem_share.map_err(to_tls_error)?.as_ref(), curve.pub_key()].concat();
        Ok(Box::new(HybridExchange { kem_key, curve, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (kem_share, curve_share) = split_share(client_share)?;
        let kem_key =
            kem::EncapsulationKey::new(&kem::ML_KEM_768, kem_share).map_err(|_| INVALID_SHARE)?;
        let (ciphertext, kem_secret) = kem_key.encapsulate().map_err(|_| INVALID_SHARE)?;
        let curve = X25519.start_and_complete(curve_share)?;
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_ref(), &curve.pub_key].concat(),
            secret: join_secrets(&kem_secret, &curve.secret),
        })
    }
}

impl ActiveKeyExchange for HybridExchange {
    fn group(&self) -> NamedGroup {
        HybridGroup.name()
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, curve_share) = split_share(server_share)?;
        let kem_secret = self.kem_key.decapsulate(ciphertext.into()).map_err(|_| INVALID_SHARE)?;
        Ok(join_secrets(&kem_secret, &self.curve.complete(curve_share)?))
    }
}
