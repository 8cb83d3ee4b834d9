//! A key that verifies the signatures of login tokens, with the algorithms of RFC 7518 and 8037.

use std::{fmt, ops::RangeInclusive};

use aws_lc_rs::{
    hmac,
    signature::{self, RsaPublicKeyComponents, UnparsedPublicKey},
};

/// The size of a modulus. RFC 7518 requires at least 2,048 bits.
const RSA_BYTES: RangeInclusive<usize> = 256..=1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    /// Finds a curve by its name in a JWK, or by its object identifier.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "P-256" | "1.2.840.10045.3.1.7" => Some(Self::P256),
            "P-384" | "1.3.132.0.34" => Some(Self::P384),
            "P-521" | "1.3.132.0.35" => Some(Self::P521),
            _ => None,
        }
    }

    fn coordinate_bytes(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }
}

/// The kind of a key determines which algorithms it verifies. So a token's `alg` cannot make the
/// gateway use a public key as an HMAC secret.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum KeyMaterial {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    Ecdsa { curve: Curve, point: Vec<u8> },
    Ed25519([u8; 32]),
    Secret(Vec<u8>),
}

impl KeyMaterial {
    pub(super) fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let modulus = trim_zeros(modulus).to_vec();
        let exponent = trim_zeros(exponent).to_vec();
        RSA_BYTES.contains(&modulus.len()).then_some(Self::Rsa { modulus, exponent })
    }

    /// Builds an ECDSA key. The coordinates are padded to their full length, because some libraries
    /// add a leading zero byte and others drop leading zeros.
    pub(super) fn ecdsa(curve: Curve, x: &[u8], y: &[u8]) -> Option<Self> {
        let mut point = vec![4];
        for coordinate in [x, y].map(trim_zeros) {
            point.resize(point.len() + curve.coordinate_bytes().checked_sub(coordinate.len())?, 0);
            point.extend(coordinate);
        }
        Some(Self::Ecdsa { curve, point })
    }

    fn algorithms(&self) -> &'static [&'static str] {
        match self {
            Self::Rsa { .. } => &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"],
            Self::Ecdsa { curve: Curve::P256, .. } => &["ES256"],
            Self::Ecdsa { curve: Curve::P384, .. } => &["ES384"],
            Self::Ecdsa { curve: Curve::P521, .. } => &["ES512"],
            // RFC 9864 gives the algorithm a second name.
            Self::Ed25519(_) => &["EdDSA", "Ed25519"],
            Self::Secret(_) => &["HS256", "HS384", "HS512"],
        }
    }
}

fn trim_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct VerificationKey {
    pub(super) id: Option<String>,
    /// The provider that has published the key, if it was found by discovery. The key verifies only
    /// tokens of this issuer.
    pub(super) issuer: Option<String>,
    algorithms: &'static [&'static str],
    material: KeyMaterial,
}

impl VerificationKey {
    pub(super) fn new(material: KeyMaterial, id: Option<String>) -> Self {
        Self { id, issuer: None, algorithms: material.algorithms(), material }
    }

    /// Allows only the `alg` of a JWK. Returns `None` if the key cannot verify it.
    pub(super) fn restrict_to(mut self, algorithm: &str) -> Option<Self> {
        let name = self.algorithms.iter().find(|name| **name == algorithm)?;
        if !matches!(self.material, KeyMaterial::Ed25519(_)) {
            self.algorithms = std::slice::from_ref(name);
        }
        Some(self)
    }

    pub(super) fn allows(&self, algorithm: &str) -> bool {
        self.algorithms.contains(&algorithm)
    }

    /// `algorithm` must be one that the key [allows](Self::allows).
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signed: &[u8]) -> bool {
        let result = match &self.material {
            KeyMaterial::Rsa { modulus, exponent } => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    _ => &signature::RSA_PSS_2048_8192_SHA512,
                };
                RsaPublicKeyComponents { n: modulus, e: exponent }
                    .verify(parameters, message, signed)
            }
            KeyMaterial::Ecdsa { curve, point } => {
                let parameters = match curve {
                    Curve::P256 => &signature::ECDSA_P256_SHA256_FIXED,
                    Curve::P384 => &signature::ECDSA_P384_SHA384_FIXED,
                    Curve::P521 => &signature::ECDSA_P521_SHA512_FIXED,
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signed)
            }
            KeyMaterial::Ed25519(key) => {
                UnparsedPublicKey::new(&signature::ED25519, key).verify(message, signed)
            }
            KeyMaterial::Secret(secret) => {
                let hash = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    _ => hmac::HMAC_SHA512,
                };
                hmac::verify(&hmac::Key::new(hash, secret), message, signed)
            }
        };
        result.is_ok()
    }
}

impl fmt::Debug for VerificationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerificationKey").field("id", &self.id).finish_non_exhaustive()
    }
}
