//! Typed values, with the feature `serde`. They are stored as JSON: other programs can read that, a
//! type can gain optional fields, and a value of another type is noticed.

mod encoder;

use serde::{Serialize, de::DeserializeOwned};

use self::encoder::encode;
use super::{AsyncValues, Batch, ValueError, Values};
use crate::value::{ExpiredValue, Expiry, UpdateAction, UpdateExpiry, Value};

impl Value {
    /// Decodes the value from JSON.
    ///
    /// # Errors
    /// [`ValueError::WrongType`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ValueError> {
        // The decoder's own message may quote the value.
        serde_json::from_slice(self).map_err(|error| ValueError::WrongType {
            expected: std::any::type_name::<T>(),
            line: error.line(),
            column: error.column(),
        })
    }
}

impl ExpiredValue {
    /// See [`Value::json`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ValueError> {
        self.value().json()
    }
}

/// Turns a change of a typed value into one of its bytes. `result` gets what the last call returned.
fn change_json<T: Serialize + DeserializeOwned>(
    old: Option<&Value>,
    change: &mut impl FnMut(Option<T>) -> UpdateAction<T>,
    result: &mut UpdateAction<T>,
) -> Result<UpdateAction<Vec<u8>>, ValueError> {
    *result = change(old.map(Value::json).transpose()?);
    let new = match result {
        UpdateAction::Put(new) => new,
        UpdateAction::Delete => return Ok(UpdateAction::Delete),
        UpdateAction::Keep => return Ok(UpdateAction::Keep),
    };
    let json = encode(new)?;
    if serde_json::from_slice::<T>(&json).is_err() {
        let reason = format!("a `{}` does not read its own JSON", std::any::type_name::<T>());
        return Err(ValueError::NotEncodable { reason });
    }
    Ok(UpdateAction::Put(json))
}

impl Values<'_> {
    /// Like [`Self::get`], and decodes the value from JSON.
    ///
    /// ```
    /// use switchboard_engine::{Options, Store, ValueError};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// store.values().put_json("cart", &[7, 9], None)?;
    /// assert_eq!(store.values().get_json::<Vec<u32>>("cart")?, Some(vec![7, 9]));
    /// let text = store.values().get_json::<String>("cart");
    /// assert!(matches!(text, Err(ValueError::WrongType { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn get_json<T: DeserializeOwned>(
        self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ValueError> {
        self.get(key)?.as_ref().map(Value::json).transpose()
    }

    /// Like [`Self::put`], and encodes the value as JSON. Floats are read back exactly,
    /// but serde can round an `f32` twice below `#[serde(flatten)]`. Only [`Self::update_json`] can
    /// check that a type reads its own JSON.
    ///
    /// # Errors
    /// Also [`ValueError::NotEncodable`].
    pub fn put_json<T: Serialize + ?Sized>(
        self,
        key: impl AsRef<[u8]>,
        value: &T,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.put(key, encode(value)?, expiry)
    }

    /// Like [`Self::update`], for JSON. A value of another type stays as it is.
    pub fn update_json<T: Serialize + DeserializeOwned>(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<T>) -> Option<T>,
    ) -> Result<Option<T>, ValueError> {
        let action =
            self.modify_json(key, expiry, |old| UpdateAction::put_or_delete(change(old)))?;
        Ok(action.into_value())
    }

    /// Like [`Self::modify`], for JSON. A value of another type stays as it is.
    pub fn modify_json<T: Serialize + DeserializeOwned>(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<T>) -> UpdateAction<T>,
    ) -> Result<UpdateAction<T>, ValueError> {
        let mut result = UpdateAction::Keep;
        self.try_update(key.as_ref(), expiry.into(), |old| {
            change_json(old, &mut change, &mut result)
        })?;
        Ok(result)
    }
}

impl AsyncValues {
    /// See [`Values::get_json`].
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ValueError> {
        self.get(key).await?.as_ref().map(Value::json).transpose()
    }

    /// See [`Values::put_json`].
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.put(key, encode(value)?, expiry).await
    }

    /// See [`Values::update_json`].
    pub async fn update_json<T: Serialize + DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<T>) -> Option<T>,
    ) -> Result<Option<T>, ValueError> {
        let change = |old| UpdateAction::put_or_delete(change(old));
        Ok(self.modify_json(key, expiry, change).await?.into_value())
    }

    /// See [`Values::modify_json`].
    pub async fn modify_json<T: Serialize + DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<T>) -> UpdateAction<T>,
    ) -> Result<UpdateAction<T>, ValueError> {
        let mut result = UpdateAction::Keep;
        let change = |old: Option<&Value>| change_json(old, &mut change, &mut result);
        self.try_update(key.as_ref(), expiry.into(), change).await?;
        Ok(result)
    }
}

impl Batch {
    /// Like [`Self::put`], and encodes the value as JSON.
    pub fn put_json<T: Serialize + ?Sized>(
        &mut self,
        key: impl AsRef<[u8]>,
        value: &T,
        expiry: impl Into<Expiry>,
    ) -> Result<&mut Self, ValueError> {
        Ok(self.put(key, encode(value)?, expiry))
    }
}
