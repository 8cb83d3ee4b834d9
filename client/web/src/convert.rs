//! Conversions between the types of the core and JavaScript values.

use std::time::{SystemTime, UNIX_EPOCH};

use js_sys::{Array, JSON, Object, Reflect, Uint8Array};
use switchboard_core::{
    MessageDetails,
    api::{self, Event, script_name},
    protocol,
    runtime::RuntimeEvent,
    text_ids::{format_message_id, format_user},
};
use wasm_bindgen::prelude::{JsCast as _, JsValue};

pub(crate) fn unix_ms() -> u64 {
    js_sys::Date::now() as u64
}

pub(crate) fn new_object(fields: &[(&str, JsValue)]) -> JsValue {
    let object = Object::new();
    for (name, value) in fields {
        // Setting a field of a new object cannot fail.
        let _ = Reflect::set(&object, &JsValue::from_str(name), value);
    }
    object.into()
}

pub(crate) fn user_to_js(user: &[u8]) -> JsValue {
    format_user(user).into()
}

pub(crate) fn bytes_to_js(bytes: &[u8]) -> JsValue {
    Uint8Array::from(bytes).into()
}

pub(crate) fn number_to_js(number: u64) -> JsValue {
    (number as f64).into()
}

/// Converts an argument of a call in the definition.
pub(crate) trait FromScript: Sized {
    fn from_js(value: JsValue) -> Result<Self, String>;
}

macro_rules! parse_with {
    ($value:ident, $($type:ty: $parse:expr,)*) => {$(
        impl FromScript for $type {
            fn from_js($value: JsValue) -> Result<Self, String> { Ok($parse) }
        }
    )*};
}

parse_with! {
    value,
    bool: value.is_truthy(),
    u16: value.unchecked_into_f64() as u16,
    u32: value.unchecked_into_f64() as u32,
    i64: value.unchecked_into_f64() as i64,
    String: value.as_string().ok_or("invalid argument: use a string")?,
    Vec<u8>: value.dyn_ref::<Uint8Array>().ok_or("invalid body: use a string or a Uint8Array")?.to_vec(),
    Vec<String>: {
        let array: Array = value.dyn_into().or(Err("invalid argument: use an array"))?;
        array.iter().map(String::from_js).collect::<Result<_, _>>()?
    },
    MessageDetails: {
        let json = js_sys::JSON::stringify(&value).ok().and_then(|it| it.as_string());
        Self::from_json(json.unwrap_or_default().as_bytes()).map_err(|error| error.to_string())?
    },
}

impl<T: FromScript> FromScript for Option<T> {
    fn from_js(value: JsValue) -> Result<Self, String> {
        (!value.is_null_or_undefined()).then(|| T::from_js(value)).transpose()
    }
}

/// `bindgen/src/types.rs` names the TypeScript type of each implementation.
pub(crate) trait ToScript {
    fn to_js(&self) -> JsValue;
}

macro_rules! convert_with {
    ($($type:ty: $convert:expr,)*) => {$(
        impl ToScript for $type {
            fn to_js(&self) -> JsValue {
                ($convert as fn(&Self) -> JsValue)(self)
            }
        }
    )*};
}

convert_with! {
    (): |()| JsValue::UNDEFINED,
    bool: |value| (*value).into(),
    u16: |number| (*number).into(),
    u32: |number| (*number).into(),
    u64: |number| number_to_js(*number),
    i64: |number| (*number as f64).into(),
    String: |text| text.into(),
    SystemTime: |at| {
        number_to_js(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
    },
    Vec<u8>: |bytes| bytes_to_js(bytes),
    MessageDetails: |details| {
        String::from_utf8(details.to_json()).ok().and_then(|json| JSON::parse(&json).ok()).into()
    },
}

impl<T: ToScript> ToScript for Option<T> {
    fn to_js(&self) -> JsValue {
        self.as_ref().map(T::to_js).into()
    }
}

impl<T: ToScript> ToScript for Vec<T> {
    fn to_js(&self) -> JsValue {
        self.iter().map(T::to_js).collect::<Array>().into()
    }
}

/// Leaves out the fields that are not set.
fn fields_to_js(fields: &[(&str, &dyn ToScript)]) -> JsValue {
    let object = Object::new();
    for (name, value) in fields.iter().map(|(name, value)| (script_name(name), value.to_js())) {
        if !value.is_undefined() {
            let _ = Reflect::set(&object, &name.into(), &value);
        }
    }
    object.into()
}

fn new_event(name: &str, fields: &[(&str, &dyn ToScript)]) -> JsValue {
    new_object(&[("type", script_name(name).into()), ("detail", fields_to_js(fields))])
}

macro_rules! define_conversions {
    ($($(#[$_doc:meta])* $kind:ident $name:ident $body:tt)*) => {
        $(define_conversions! { @$kind $name $body })*
    };
    (@enum MessageDetails $_body:tt) => {};
    (@enum Event { $($(#[$_doc:meta])* $event:ident $({ $($field:ident: $_type:ty),* })?,)* }) => {
        convert_with! {
            Event: |event| match event {
                $(Event::$event $({ $($field),* })? => {
                    new_event(stringify!($event), &[$($((stringify!($field), $field)),*)?])
                })*
            },
        }
    };
    (@enum $name:ident { $($(#[$_doc:meta])* $variant:ident,)* }) => {
        convert_with! {
            api::$name: |value| {
                let names = [$((matches!(value, api::$name::$variant), stringify!($variant))),*];
                names.iter().find(|(is_value, _)| *is_value).map(|(_, name)| script_name(name)).into()
            },
        }

        impl FromScript for api::$name {
            fn from_js(value: JsValue) -> Result<Self, String> {
                let found = [$(Self::$variant),*].into_iter().find(|it| it.to_js() == value);
                Ok(found.ok_or(concat!("invalid argument: use a value of ", stringify!($name)))?)
            }
        }
    };
    (@struct $name:ident { $($(#[$_doc:meta])* $field:ident: $_type:ty $(= $_default:tt)? $(=> $_read:expr)?,)* }) => {
        convert_with! { api::$name: |it| fields_to_js(&[$((stringify!($field), &it.$field)),*]), }
    };
}

switchboard_core::with_api_definition!(define_conversions);

/// `None` for an event that the runtime has to handle first.
pub(crate) fn connection_event_to_js(event: &protocol::Event) -> Option<JsValue> {
    use protocol::Event::{Offline, Online, PushTokenRefused, RenewalFailed};
    let event = match event {
        Online { .. } => Event::Online,
        Offline { reason, code, replaced, fatal } => {
            Event::offline(reason.clone(), *code, *replaced, *fatal)
        }
        PushTokenRefused { reason } => Event::PushTokenRefused { reason: reason.clone() },
        RenewalFailed { reason } => return Some(new_event("RenewalFailed", &[("reason", reason)])),
        _ => return None,
    };
    Some(event.to_js())
}

pub(crate) fn runtime_event_to_js(event: RuntimeEvent) -> JsValue {
    let event = match event {
        RuntimeEvent::Messenger(event) => event.into(),
        RuntimeEvent::Written(message) => Event::Message { message: message.into() },
        RuntimeEvent::Shown(user, ids) => {
            let ids = ids.into_iter().map(format_message_id).collect();
            Event::Shown { user: format_user(&user), ids }
        }
        RuntimeEvent::Drained => Event::Drained,
        RuntimeEvent::Changed => Event::Changed,
    };
    event.to_js()
}
