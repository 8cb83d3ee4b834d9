//! Gives rustls its cryptography, without turning on a provider among its Cargo features.
//!
//! Cargo joins the features of all crates in a program. If this library turned on `aws_lc_rs` in a
//! program that has `ring`, rustls would find two providers, and the program's own
//! `ClientConfig::builder()` would panic. So the files below connect rustls to aws-lc-rs through
//! the traits for that purpose. They implement no algorithm, and only what TLS 1.3 needs.

mod key_exchange;
mod signatures;
mod suites;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom};

/// The provider that the program has installed, or else aws-lc-rs.
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(build_provider()))
}

/// Makes P-384 the last choice for a key exchange. In the order of rustls, a client would compute
/// such a key for each handshake, while its X25519 key is part of the post-quantum one anyway.
#[doc(hidden)]
#[must_use]
pub fn prefer_fast_curves(mut provider: CryptoProvider) -> CryptoProvider {
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    provider
}

fn build_provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: suites::SUITES.iter().map(Into::into).collect(),
        kx_groups: key_exchange::GROUPS.to_vec(),
        signature_verification_algorithms: signatures::VERIFIERS,
        secure_random: &SystemRandom,
        key_provider: &signatures::KeyLoader,
    }
}

#[derive(Debug)]
struct SystemRandom;

impl SecureRandom for SystemRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        aws_lc_rs::rand::fill(bytes).map_err(|_| GetRandomFailed)
    }
}

fn to_tls_error(error: impl std::fmt::Display) -> rustls::Error {
    rustls::Error::General(format!("a cryptographic operation has failed: {error}"))
}
