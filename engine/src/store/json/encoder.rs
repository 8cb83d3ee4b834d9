//! Encodes JSON, and refuses what `serde_json` would write but not read: it writes `null` for a float
//! that is not finite, and nests without a limit.

use serde::ser::{self, Error as _, Serialize, Serializer};

use crate::store::ValueError;

/// The deepest nesting of arrays and objects that `serde_json` reads.
const JSON_DEPTH_MAX: usize = 127;

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, ValueError> {
    serde_json::to_vec(&JsonCheck { inner: value, depth: 0 })
        .map_err(|error| ValueError::NotEncodable { reason: error.to_string() })
}

/// Wraps a value or a serializer, and each part that passes through it.
struct JsonCheck<T> {
    inner: T,
    /// The number of open arrays and objects.
    depth: usize,
}

impl<T> JsonCheck<T> {
    fn wrap<P>(&self, part: P) -> JsonCheck<P> {
        JsonCheck { inner: part, depth: self.depth }
    }
}

impl<S: Serializer> JsonCheck<S> {
    /// Returns the depth after opening `levels` arrays or objects.
    fn descend(&self, levels: usize) -> Result<usize, S::Error> {
        let depth = self.depth + levels;
        if depth > JSON_DEPTH_MAX {
            return Err(S::Error::custom(format!("it has more than {JSON_DEPTH_MAX} levels")));
        }
        Ok(depth)
    }
}

fn check_finite<E: ser::Error>(number: f64) -> Result<(), E> {
    if number.is_finite() { Ok(()) } else { Err(E::custom(format!("JSON has no number {number}"))) }
}

impl<T: Serialize + ?Sized> Serialize for JsonCheck<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(self.wrap(serializer))
    }
}

type Name = &'static str;

macro_rules! pass_on_scalars {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )*};
}

macro_rules! open_containers {
    ($($method:ident($($argument:ident: $type:ty),*) -> $container:ident, $levels:literal;)*) => {$(
        type $container = JsonCheck<S::$container>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$container, S::Error> {
            let depth = self.descend($levels)?;
            Ok(JsonCheck { inner: self.inner.$method($($argument),*)?, depth })
        }
    )*};
}

impl<S: Serializer> Serializer for JsonCheck<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    pass_on_scalars! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: Name);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    // A variant with fields is an object around an array or an object, so it takes two levels.
    open_containers! {
        serialize_seq(len: Option<usize>) -> SerializeSeq, 1;
        serialize_tuple(len: usize) -> SerializeTuple, 1;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct, 1;
        serialize_map(len: Option<usize>) -> SerializeMap, 1;
        serialize_struct(name: Name, len: usize) -> SerializeStruct, 1;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant, 2;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant, 2;
    }

    fn serialize_f32(self, value: f32) -> Result<S::Ok, S::Error> {
        check_finite(value.into())?;
        self.inner.serialize_f32(value)
    }

    fn serialize_f64(self, value: f64) -> Result<S::Ok, S::Error> {
        check_finite(value)?;
        self.inner.serialize_f64(value)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<S::Ok, S::Error> {
        self.descend(1)?;
        self.inner.serialize_bytes(value)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let value = self.wrap(value);
        self.inner.serialize_some(&value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = self.wrap(value);
        self.inner.serialize_newtype_struct(name, &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = JsonCheck { inner: value, depth: self.descend(1)? };
        self.inner.serialize_newtype_variant(name, index, variant, &value)
    }
}

macro_rules! check_parts {
    ($($container:ident: $($method:ident($($name:ident)?)),+;)*) => {$(
        impl<S: ser::$container> ser::$container for JsonCheck<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: Name,)?
                part: &T,
            ) -> Result<(), S::Error> {
                let part = self.wrap(part);
                self.inner.$method($($name,)? &part)
            })+

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

check_parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}
