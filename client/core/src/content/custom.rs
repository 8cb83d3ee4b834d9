//! Kinds of content that the application defines.

/// Content of a kind that the application defines. By default it behaves like a text.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct CustomContent {
    /// A name such as `org.example.poll`; 1 to 255 bytes.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Opaque to Switchboard.
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
    /// It does not count as unread, and causes no read receipt.
    #[prost(bool, tag = "3")]
    pub is_never_unread: bool,
    /// It wakes no device.
    #[prost(bool, tag = "4")]
    pub is_silent: bool,
    /// No device stores it. It is an event on the devices that get it within a minute.
    #[prost(bool, tag = "5")]
    pub is_transient: bool,
}

impl CustomContent {
    /// Content that is stored, counts as unread and wakes devices.
    #[must_use]
    pub fn new(kind: impl Into<String>, data: impl Into<Vec<u8>>) -> Self {
        Self { kind: kind.into(), data: data.into(), ..Self::default() }
    }
}
