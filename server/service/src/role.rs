//! The role that a certificate gives its holder.

use std::{fmt, str::FromStr};

/// The URI of every role begins with this text.
const URI_PREFIX: &str = "switchboard://role/";

/// The role of a certificate's holder, encoded as a URI in the subject alternative names.
///
/// ```
/// use switchboard_process_service::CertificateRole;
/// assert_eq!("gateway".parse(), Ok(CertificateRole::Gateway));
/// assert_eq!(CertificateRole::Node.to_string(), "node");
/// assert_eq!(CertificateRole::Node.uri(), "switchboard://role/node");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CertificateRole {
    /// A store node.
    Node,
    /// A gateway.
    Gateway,
    /// A chat process.
    Chat,
    /// A person or a script that runs operator commands.
    Operator,
    /// A program that uses values, and nothing else.
    Application,
}

/// The text is not the name of a role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role `{0}`: use node, gateway, chat, application or operator")]
pub struct UnknownRoleError(String);

impl CertificateRole {
    /// Returns the role's name as it is written on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Chat => "chat",
            Self::Operator => "operator",
            Self::Application => "application",
        }
    }

    /// Returns the URI that represents the role in certificates.
    #[must_use]
    pub fn uri(self) -> String {
        format!("{URI_PREFIX}{self}")
    }

    /// The role with this URI. `None` if the URI is not the URI of a role.
    #[must_use]
    pub fn from_uri(uri: &str) -> Option<Self> {
        uri.strip_prefix(URI_PREFIX)?.parse().ok()
    }
}

impl fmt::Display for CertificateRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for CertificateRole {
    type Err = UnknownRoleError;

    fn from_str(text: &str) -> Result<Self, UnknownRoleError> {
        [Self::Node, Self::Gateway, Self::Chat, Self::Operator, Self::Application]
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| UnknownRoleError(text.to_owned()))
    }
}
