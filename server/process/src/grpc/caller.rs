//! The processes that call a gRPC server.

use std::sync::Arc;

use crate::tls::ProcessCertificate;

/// The identity of the calling process. Available in the extensions of each request.
#[derive(Clone, Debug)]
pub enum Caller {
    /// Connected in plain text, which is accepted only where all processes are trusted.
    Trusted,
    /// Connected with a certificate of a trusted authority.
    Certified(Arc<ProcessCertificate>),
}
