//! Signs handshakes with ECDSA, Ed25519 and RSA keys. webpki verifies the signatures of peers.

use std::sync::Arc;

use aws_lc_rs::{
    encoding::AsDer as _,
    error::Unspecified,
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair},
};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme as Scheme,
    crypto::{KeyProvider, WebPkiSupportedAlgorithms},
    pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer},
    sign::{Signer, SigningKey},
};
use webpki::aws_lc_rs as verifiers;

use super::to_tls_error;

pub(super) static VERIFIERS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: webpki::ALL_VERIFICATION_ALGS,
    mapping: &[
        (Scheme::ECDSA_NISTP256_SHA256, &[verifiers::ECDSA_P256_SHA256]),
        (Scheme::ECDSA_NISTP384_SHA384, &[verifiers::ECDSA_P384_SHA384]),
        (Scheme::ECDSA_NISTP521_SHA512, &[verifiers::ECDSA_P521_SHA512]),
        (Scheme::ED25519, &[verifiers::ED25519]),
        (Scheme::RSA_PSS_SHA256, &[verifiers::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA384, &[verifiers::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA512, &[verifiers::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        // TLS 1.3 allows these only in certificates.
        (Scheme::RSA_PKCS1_SHA256, &[verifiers::RSA_PKCS1_2048_8192_SHA256]),
        (Scheme::RSA_PKCS1_SHA384, &[verifiers::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA512, &[verifiers::RSA_PKCS1_2048_8192_SHA512]),
    ],
};

static CURVES: [(Scheme, &signature::EcdsaSigningAlgorithm); 3] = [
    (Scheme::ECDSA_NISTP256_SHA256, &signature::ECDSA_P256_SHA256_ASN1_SIGNING),
    (Scheme::ECDSA_NISTP384_SHA384, &signature::ECDSA_P384_SHA384_ASN1_SIGNING),
    (Scheme::ECDSA_NISTP521_SHA512, &signature::ECDSA_P521_SHA512_ASN1_SIGNING),
];

#[derive(Debug)]
pub(super) struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let unknown = || Error::General("the private key is not for ECDSA, Ed25519 or RSA".into());
        Ok(Arc::new(HandshakeKey::parse(key.secret_der()).ok_or_else(unknown)?))
    }
}

#[derive(Clone, Debug)]
enum HandshakeKey {
    Ecdsa(Arc<EcdsaKeyPair>, Scheme),
    Ed25519(Arc<Ed25519KeyPair>),
    /// Signs with PSS and SHA-256, which every peer must accept (RFC 8446, section 9.1).
    Rsa(Arc<RsaKeyPair>),
}

impl HandshakeKey {
    /// Reads PKCS #8, SEC 1 and PKCS #1.
    fn parse(der: &[u8]) -> Option<Self> {
        for (scheme, curve) in CURVES {
            if let Ok(pair) = EcdsaKeyPair::from_private_key_der(curve, der) {
                return Some(Self::Ecdsa(pair.into(), scheme));
            }
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
            return Some(Self::Ed25519(pair.into()));
        }
        let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?;
        Some(Self::Rsa(pair.into()))
    }

    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        match self {
            Self::Ecdsa(pair, _) => Ok(pair.sign(&random, message)?.as_ref().to_vec()),
            Self::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            Self::Rsa(pair) => {
                let mut signed = vec![0; pair.public_modulus_len()];
                pair.sign(&signature::RSA_PSS_SHA256, &random, message, &mut signed)?;
                Ok(signed)
            }
        }
    }
}

impl SigningKey for HandshakeKey {
    fn algorithm(&self) -> SignatureAlgorithm {
        match self {
            Self::Ecdsa(..) => SignatureAlgorithm::ECDSA,
            Self::Ed25519(_) => SignatureAlgorithm::ED25519,
            Self::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }

    fn choose_scheme(&self, offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&self.scheme()) { Some(Box::new(self.clone())) } else { None }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let der = match self {
            Self::Ecdsa(pair, _) => pair.public_key().as_der(),
            Self::Ed25519(pair) => pair.public_key().as_der(),
            Self::Rsa(pair) => pair.public_key().as_der(),
        };
        Some(der.ok()?.as_ref().to_vec().into())
    }
}

impl Signer for HandshakeKey {
    fn scheme(&self) -> Scheme {
        match self {
            Self::Ecdsa(_, scheme) => *scheme,
            Self::Ed25519(_) => Scheme::ED25519,
            Self::Rsa(_) => Scheme::RSA_PSS_SHA256,
        }
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.try_sign(message).map_err(to_tls_error)
    }
}
