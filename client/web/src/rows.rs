//! The rows of a device in a `Transaction` of `ts/database.ts`. Names, keys and conversations are
//! texts there.

use js_sys::{Array, Reflect, Uint8Array};
use switchboard_core::{
    store::{Cipher, MessageRow, RecordRow, Rows, Store},
    text_ids::parse_user,
};
use wasm_bindgen::{
    JsCast as _,
    prelude::{JsError, JsValue, wasm_bindgen},
};

use crate::{
    convert::{bytes_to_js, new_object, number_to_js, user_to_js},
    task::{Task, request},
};

pub(crate) struct ScriptRows;

pub(crate) fn new_cipher(key: Option<Vec<u8>>) -> Result<Option<Cipher>, JsError> {
    key.map(|key| Ok(Cipher::new(key[..].try_into()?))).transpose()
}

/// Encrypts a database that had no key so far.
#[wasm_bindgen(js_name = encryptPlainRows)]
pub fn encrypt_plain_rows(key: Vec<u8>) -> Task {
    Task::new(async move {
        Store::new(ScriptRows, new_cipher(Some(key))?.as_ref()).encrypt_plain_rows().await?;
        Ok(JsValue::UNDEFINED)
    })
}

pub(crate) fn field(object: &JsValue, name: &str) -> JsValue {
    Reflect::get(object, &name.into()).unwrap_or_default()
}

pub(crate) fn text_field(object: &JsValue, name: &str) -> String {
    field(object, name).as_string().unwrap_or_default()
}

/// Empty if the field has another type. The core then finds the row damaged.
pub(crate) fn bytes_field(object: &JsValue, name: &str) -> Vec<u8> {
    field(object, name).dyn_ref().map(Uint8Array::to_vec).unwrap_or_default()
}

pub(crate) fn to_number(value: &JsValue) -> Option<u64> {
    value.as_f64().map(|number| number as u64)
}

fn to_items(array: JsValue) -> Vec<JsValue> {
    array.unchecked_into::<Array>().to_vec()
}

fn to_message(row: &JsValue) -> MessageRow {
    MessageRow {
        id: to_number(&field(row, "id")).unwrap_or(0),
        key: parse_user(&text_field(row, "key")),
        conversation: parse_user(&text_field(row, "conversation")),
        state: field(row, "state").as_f64().map_or(u8::MAX, |state| state as u8),
        content: bytes_field(row, "content"),
    }
}

fn to_messages(rows: JsValue) -> Vec<MessageRow> {
    to_items(rows).iter().map(to_message).collect()
}

impl Rows for ScriptRows {
    type Error = JsError;
    const IS_SHARED: bool = false;

    async fn records(&self) -> Result<Vec<RecordRow>, JsError> {
        let to_record = |row: &JsValue| RecordRow {
            name: parse_user(&text_field(row, "name")),
            value: bytes_field(row, "value"),
        };
        Ok(to_items(request("records", &[]).await).iter().map(to_record).collect())
    }

    async fn put_record(&self, RecordRow { name, value }: RecordRow) -> Result<(), JsError> {
        request("putRecord", &[user_to_js(&name), bytes_to_js(&value)]).await;
        Ok(())
    }

    async fn delete_record(&self, name: &[u8]) -> Result<(), JsError> {
        request("deleteRecord", &[user_to_js(name)]).await;
        Ok(())
    }

    async fn find_message(&self, key: &[u8]) -> Result<Option<MessageRow>, JsError> {
        let row = request("findMessage", &[user_to_js(key)]).await;
        Ok((!row.is_undefined()).then(|| to_message(&row)))
    }

    async fn put_message(&self, row: MessageRow) -> Result<(), JsError> {
        let fields = new_object(&[
            ("id", number_to_js(row.id)),
            ("key", user_to_js(&row.key)),
            ("conversation", user_to_js(&row.conversation)),
            ("state", row.state.into()),
            ("content", bytes_to_js(&row.content)),
        ]);
        request("putMessage", &[fields, row.is_unfinished().into(), row.is_unread().into()]).await;
        Ok(())
    }

    async fn purge_message(&self, id: u64) {
        request("purgeMessage", &[number_to_js(id)]).await;
    }

    async fn count_messages(&self) -> Result<u64, JsError> {
        Ok(to_number(&request("countMessages", &[]).await).unwrap_or(0))
    }

    async fn last_id_before(&self, before: u64) -> Result<Option<u64>, JsError> {
        Ok(to_number(&request("lastIdBefore", &[number_to_js(before)]).await))
    }

    async fn unfinished_messages(&self, state: u8) -> Result<Vec<MessageRow>, JsError> {
        Ok(to_messages(request("unfinishedMessages", &[state.into()]).await))
    }

    async fn messages_after(&self, skip: u64, count: usize) -> Result<Vec<MessageRow>, JsError> {
        Ok(to_messages(request("messagesAfter", &[number_to_js(skip), count.into()]).await))
    }

    async fn messages_before(
        &self,
        conversation: Option<&[u8]>,
        before: u64,
        count: usize,
    ) -> Result<Vec<MessageRow>, JsError> {
        let conversation = conversation.map_or(JsValue::NULL, user_to_js);
        let arguments = [conversation, number_to_js(before), count.into()];
        Ok(to_messages(request("messagesBefore", &arguments).await))
    }

    async fn conversations(&self) -> Result<Vec<(Vec<u8>, u64)>, JsError> {
        let to_pair = |it: &JsValue| {
            let unread = to_number(&field(it, "unread")).unwrap_or(0);
            (parse_user(&text_field(it, "conversation")), unread)
        };
        Ok(to_items(request("conversations", &[]).await).iter().map(to_pair).collect())
    }
}
