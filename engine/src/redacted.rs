//! `Debug` for types that hold a message body, a value or a secret.

use std::fmt;

/// Prints the length of some bytes instead of the bytes.
pub(crate) struct Redacted<'a>(pub(crate) &'a [u8]);

impl fmt::Debug for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Implements `Debug` for a struct. The fields after `redacted` print only their length.
///
/// Every field must be listed, so the compiler asks where a new field belongs.
macro_rules! redacted_debug {
    ($type:ident $(<$lifetime:lifetime>)? { $($shown:ident),* } redacted { $($secret:ident),+ }) => {
        impl std::fmt::Debug for $type $(<$lifetime>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let Self { $($shown,)* $($secret,)+ } = self;
                f.debug_struct(stringify!($type))
                    $(.field(stringify!($shown), $shown))*
                    $(.field(stringify!($secret), &$crate::redacted::Redacted(&$secret[..])))+
                    .finish()
            }
        }
    };
}

pub(crate) use redacted_debug;
