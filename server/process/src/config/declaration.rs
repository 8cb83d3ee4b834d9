//! Declares settings: [`settings!`](crate::settings), and the table of fields that it produces.
//!
//! The table is constant data. The command line derives its flags from it, and the manual its
//! reference.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Deserializer};

/// Declares a struct whose fields are settings, and implements [`Default`] and [`Settings`] for it.
///
/// The name of a field is its key in the file, and gives the names of its variable and flag. A
/// field has these optional parts, in this order:
///
/// | part | meaning |
/// |---|---|
/// | doc comment | The reference shows all of it, and `--help` the first paragraph. |
/// | `#[shared(Other)]` | Text, flag and default come from the field of this name in `Other`. A doc comment adds to the text. |
/// | `#[serde(…)]` | With `flatten`, the keys of the field belong to this struct. With `skip`, it is not a setting. |
/// | `#[flag]` | The setting has a flag. `#[flag(value = "DIR")]` sets fields of [`Flag`]. |
/// | `= value` | The default, after the type. Without it, the default is that of the type. |
///
/// ```text
/// settings! {
///     #[derive(Serialize, Deserialize)]
///     #[serde(default)]
///     pub struct ChatConfig {
///         #[shared(SharedSettings)]
///         pub listen: SocketAddr = loopback(7420),
///         /// How long a receipt waits to be merged with others, ms.
///         #[flag(value = "MS")]
///         pub receipt_merge_ms: u64 = 5,
///     }
/// }
/// ```
#[macro_export]
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[doc = $doc:literal])*
            $(#[shared($origin:ident)])?
            $(#[serde($serde:ident $(= $serde_value:tt)?)])?
            $(#[flag $(($($option:ident = $option_value:expr),+))?])?
            $field_visibility:vis $field:ident: $type:ty $(= $default:expr)?,
        )*}
    ) => {
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[doc = concat!(" See [`", stringify!($origin), "::", stringify!($field), "`].")])?
            $(#[doc = $doc])*
            $(#[serde($serde $(= $serde_value)?)])?
            $field_visibility $field: $type,
        )*}

        impl Default for $name {
            fn default() -> Self {
                Self {$(
                    $field: $crate::settings!(@first
                        $(($default))? $(($origin::default().$field))? (Default::default())
                    ),
                )*}
            }
        }

        const _: () = {
            use $crate::config::{Field, SettingType, Settings, ValueKind};

            impl Settings for $name {
                const FIELDS: &'static [Field] = &[$(Field {
                    owner: stringify!($name),
                    name: stringify!($field),
                    doc: concat!($($doc, "\n"),*),
                    kind: $crate::settings!(@kind $type $(, $serde)?),
                    origin: $crate::settings!(@first $((Some($origin::FIELDS)))? (None)),
                    flag: $crate::settings!(@first $((Some($crate::config::Flag {
                        $($($option: Some($option_value),)+)?
                        ..$crate::config::Flag::DERIVED
                    })))? (None)),
                },)*];
            }

            impl SettingType for $name {
                const KIND: ValueKind = ValueKind::Section(Self::FIELDS);
            }
        };
    };
    (@first ($value:expr) $($fallback:tt)*) => { $value };
    (@kind $type:ty, skip) => { ValueKind::Internal };
    (@kind $type:ty, flatten) => { ValueKind::Flattened(<$type>::FIELDS) };
    (@kind $type:ty $(, $serde:ident)?) => { <$type as SettingType>::KIND };
}

/// A struct that was declared with [`settings!`](crate::settings).
pub trait Settings {
    /// The fields, in the order of their declaration.
    const FIELDS: &'static [Field];
}

/// The declaration of a setting or a section.
#[derive(Debug)]
pub struct Field {
    /// The name of the struct that has this field.
    pub owner: &'static str,
    /// The key, without its section.
    pub name: &'static str,
    /// The doc comment. Each line ends with a line break.
    pub doc: &'static str,
    /// The kind of the field's type.
    pub kind: ValueKind,
    /// For a shared setting, the fields of the struct that declares it.
    pub origin: Option<&'static [Field]>,
    /// The flag. A shared setting has the flag of its origin instead.
    pub flag: Option<Flag>,
}

/// How a flag differs from what its key and type imply.
#[derive(Debug)]
pub struct Flag {
    /// The name without `--`. By default, it is the key and its section, joined with hyphens.
    pub long: Option<&'static str>,
    /// A second name.
    pub alias: Option<&'static str>,
    /// The placeholder of the value in `--help`.
    pub value: Option<&'static str>,
    /// The heading above the flag in `--help`.
    pub heading: Option<&'static str>,
}

impl Flag {
    /// A flag that is derived entirely from its key and type.
    pub const DERIVED: Self = Self { long: None, alias: None, value: None, heading: None };
}

/// The kind of value that a field holds, which decides how its flag is parsed.
#[derive(Clone, Copy, Debug)]
pub enum ValueKind {
    /// A boolean. Its flag takes no value, and sets it to true.
    Switch,
    /// An integer from 0 to this maximum.
    Integer(u64),
    /// An IP address and a port.
    Address,
    /// The path of a file or directory.
    Path,
    /// A string, or the name of an enum's variant.
    Text,
    /// A list of strings.
    List,
    /// A section with these fields.
    Section(&'static [Field]),
    /// Fields whose keys belong to the enclosing struct.
    Flattened(&'static [Field]),
    /// A field that only programs set.
    Internal,
}

/// A type that a setting may have.
pub trait SettingType {
    /// The kind of this type.
    const KIND: ValueKind;
}

macro_rules! setting_types {
    ($($type:ty => $kind:expr,)*) => {
        $(impl SettingType for $type {
            const KIND: ValueKind = $kind;
        })*
    };
}

setting_types! {
    bool => ValueKind::Switch,
    u16 => ValueKind::Integer(u16::MAX as u64),
    u32 => ValueKind::Integer(u32::MAX as u64),
    u64 => ValueKind::Integer(u64::MAX),
    usize => ValueKind::Integer(usize::MAX as u64),
    SocketAddr => ValueKind::Address,
    PathBuf => ValueKind::Path,
    String => ValueKind::Text,
}

impl<T: SettingType> SettingType for Option<T> {
    const KIND: ValueKind = T::KIND;
}

impl<T> SettingType for Vec<T> {
    const KIND: ValueKind = ValueKind::List;
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "must be a string or a list of strings: put numbers in quotes")]
enum ListOrString {
    List(Vec<String>),
    String(String),
}

/// Reads a list of strings. The list may also be one string with commas, as in environment
/// variables. For `#[serde(deserialize_with)]`.
///
/// # Errors
/// When the value is neither a list nor a string.
pub fn string_list<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    Ok(match ListOrString::deserialize(value)? {
        ListOrString::List(list) => list,
        ListOrString::String(text) => split_list(&text).map(str::to_owned).collect(),
    })
}

/// Like [`string_list`], but a string is one item, because items may contain commas.
///
/// # Errors
/// When the value is neither a list nor a string.
pub fn string_or_list<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    Ok(match ListOrString::deserialize(value)? {
        ListOrString::List(list) => list,
        ListOrString::String(text) => vec![text],
    })
}

pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}
