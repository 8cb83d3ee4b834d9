//! The cipher suites of TLS 1.3: a hash, and the protection of records (RFC 8446, section 5.2).

use aws_lc_rs::{aead, digest, hmac};
use rustls::{
    CipherSuite, CipherSuiteCommon, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion,
    Tls13CipherSuite,
    crypto::{
        self,
        cipher::{self, AeadKey, Iv, MessageDecrypter, MessageEncrypter},
        hash::{self, HashAlgorithm},
        tls13::HkdfUsingHmac,
    },
};

/// The records that one AES-GCM key may protect (RFC 8446, section 5.5).
const GCM_RECORDS_MAX: u64 = 1 << 24;

pub(super) static SUITES: [Tls13CipherSuite; 3] = [
    Tls13CipherSuite {
        common: CipherSuiteCommon {
            suite: CipherSuite::TLS13_AES_256_GCM_SHA384,
            hash_provider: &SHA384,
            confidentiality_limit: GCM_RECORDS_MAX,
        },
        hkdf_provider: &HkdfUsingHmac(&SHA384),
        aead_alg: &RecordCipher(&aead::AES_256_GCM),
        quic: None,
    },
    Tls13CipherSuite {
        common: CipherSuiteCommon {
            suite: CipherSuite::TLS13_AES_128_GCM_SHA256,
            hash_provider: &SHA256,
            confidentiality_limit: GCM_RECORDS_MAX,
        },
        hkdf_provider: &HkdfUsingHmac(&SHA256),
        aead_alg: &RecordCipher(&aead::AES_128_GCM),
        quic: None,
    },
    Tls13CipherSuite {
        common: CipherSuiteCommon {
            suite: CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
            hash_provider: &SHA256,
            confidentiality_limit: u64::MAX,
        },
        hkdf_provider: &HkdfUsingHmac(&SHA256),
        aead_alg: &RecordCipher(&aead::CHACHA20_POLY1305),
        quic: None,
    },
];

static SHA256: SuiteHash = SuiteHash { name: HashAlgorithm::SHA256, hmac: &hmac::HMAC_SHA256 };
static SHA384: SuiteHash = SuiteHash { name: HashAlgorithm::SHA384, hmac: &hmac::HMAC_SHA384 };

struct SuiteHash {
    name: HashAlgorithm,
    hmac: &'static hmac::Algorithm,
}

impl hash::Hash for SuiteHash {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(RunningHash(digest::Context::new(self.hmac.digest_algorithm())))
    }

    fn hash(&self, data: &[u8]) -> hash::Output {
        hash::Output::new(digest::digest(self.hmac.digest_algorithm(), data).as_ref())
    }

    fn output_len(&self) -> usize {
        self.hmac.digest_algorithm().output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.name
    }
}

impl crypto::hmac::Hmac for SuiteHash {
    fn with_key(&self, key: &[u8]) -> Box<dyn crypto::hmac::Key> {
        Box::new(HmacKey(hmac::Key::new(*self.hmac, key)))
    }

    fn hash_output_len(&self) -> usize {
        hash::Hash::output_len(self)
    }
}

#[derive(Clone)]
struct RunningHash(digest::Context);

impl hash::Context for RunningHash {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(self.clone())
    }

    fn fork_finish(&self) -> hash::Output {
        self.fork().finish()
    }

    fn finish(self: Box<Self>) -> hash::Output {
        hash::Output::new(self.0.finish().as_ref())
    }
}

struct HmacKey(hmac::Key);

impl crypto::hmac::Key for HmacKey {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> crypto::hmac::Tag {
        let mut context = hmac::Context::with_key(&self.0);
        for part in [first].iter().chain(middle).chain([&last]) {
            context.update(part);
        }
        crypto::hmac::Tag::new(context.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        self.0.algorithm().digest_algorithm().output_len()
    }
}

struct RecordCipher(&'static aead::Algorithm);

impl RecordCipher {
    fn with_key(&self, key: &AeadKey, iv: Iv) -> Box<RecordKey> {
        let key = aead::UnboundKey::new(self.0, key.as_ref()).expect("rustls follows `key_len`");
        Box::new(RecordKey { key: aead::LessSafeKey::new(key), iv })
    }
}

impl cipher::Tls13AeadAlgorithm for RecordCipher {
    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        self.with_key(&key, iv)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.with_key(&key, iv)
    }

    fn extract_keys(
        &self,
        _: AeadKey,
        _: Iv,
    ) -> Result<ConnectionTrafficSecrets, cipher::UnsupportedOperationError> {
        Err(cipher::UnsupportedOperationError)
    }
}

/// The key of one direction of a connection.
struct RecordKey {
    key: aead::LessSafeKey,
    iv: Iv,
}

impl RecordKey {
    /// rustls never repeats a sequence number under one key.
    fn nonce(&self, sequence: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(cipher::Nonce::new(&self.iv, sequence).0)
    }
}

impl MessageEncrypter for RecordKey {
    fn encrypted_payload_len(&self, plain_len: usize) -> usize {
        // The type of the content follows the content, as one byte.
        plain_len + 1 + self.key.algorithm().tag_len()
    }

    fn encrypt(
        &mut self,
        plain: cipher::OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<cipher::OutboundOpaqueMessage, Error> {
        let len = self.encrypted_payload_len(plain.payload.len());
        let header = aead::Aad::from(cipher::make_tls13_aad(len));
        let mut record = cipher::PrefixedPayload::with_capacity(len);
        record.extend_from_chunks(&plain.payload);
        record.extend_from_slice(&[plain.typ.into()]);
        let tag =
            self.key.seal_in_place_separate_tag(self.nonce(sequence), header, record.as_mut());
        record.extend_from_slice(tag.map_err(|_| Error::EncryptError)?.as_ref());
        // From outside, every record looks like data of TLS 1.2.
        Ok(cipher::OutboundOpaqueMessage::new(
            ContentType::ApplicationData,
            ProtocolVersion::TLSv1_2,
            record,
        ))
    }
}

impl MessageDecrypter for RecordKey {
    fn decrypt<'a>(
        &mut self,
        mut record: cipher::InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<cipher::InboundPlainMessage<'a>, Error> {
        let header = aead::Aad::from(cipher::make_tls13_aad(record.payload.len()));
        let opened = self.key.open_in_place(self.nonce(sequence), header, &mut record.payload);
        let len = opened.map_err(|_| Error::DecryptError)?.len();
        record.payload.truncate(len);
        record.into_tls13_unpadded_message()
    }
}
