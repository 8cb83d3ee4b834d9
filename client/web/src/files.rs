//! The steps of uploads, downloads and recovery. `ts/files.ts` and `ts/messenger.ts` put them
//! together.
#![allow(missing_docs)]

use sha2::{Digest as _, Sha256};
use switchboard_api::device::v1::file_request::Operation;
use switchboard_core::{
    Attachment, FileError,
    api::Upload,
    picture,
    protocol::{Callback, SendError},
    runtime::{Call, CallOutput, ContentCall, NewUpload},
    text_ids::{format_hex, parse_hex, parse_message_id, parse_valid_user},
};
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

use crate::{
    DeviceCore,
    convert::{FromScript, bytes_to_js, new_object},
    rows::{bytes_field, field, text_field, to_number},
};

/// Extends the digest of a file. The Web Crypto API cannot stream, and needs TLS.
#[wasm_bindgen(js_name = hashChunk)]
pub fn hash_chunk(digest: &[u8], chunk: &[u8]) -> Vec<u8> {
    Sha256::new_with_prefix(digest).chain_update(chunk).finalize().to_vec()
}

/// SHA-256 of a whole file.
#[wasm_bindgen]
#[derive(Default)]
pub struct FileHasher(Sha256);

#[wasm_bindgen]
impl FileHasher {
    #[wasm_bindgen(constructor)]
    pub fn new() -> Self {
        Self::default()
    }

    pub fn update(&mut self, chunk: &[u8]) {
        self.0.update(chunk);
    }

    /// In hexadecimal.
    pub fn digest(&self) -> String {
        format_hex(&self.0.clone().finalize())
    }
}

/// Returns the number of a `MediaKind`.
#[wasm_bindgen]
pub fn classify(name: &str, media_type: &str, start: &[u8], bytes: u32) -> Result<u8, JsError> {
    Ok(picture::classify(name, media_type, start, bytes.into())? as u8)
}

#[wasm_bindgen]
pub struct VideoCleaner(picture::VideoCleaner);

#[wasm_bindgen]
impl VideoCleaner {
    #[wasm_bindgen(constructor)]
    pub fn new(file_bytes: usize) -> Self {
        Self(picture::VideoCleaner::new(file_bytes))
    }

    /// The start of the part to read next.
    pub fn start(&self) -> usize {
        self.0.wanted().unwrap_or_default().start
    }

    /// The end of that part; 0 when all metadata is found.
    pub fn end(&self) -> usize {
        self.0.wanted().unwrap_or_default().end
    }

    pub fn read(&mut self, bytes: &[u8]) -> Result<(), JsError> {
        Ok(self.0.read(bytes)?)
    }

    pub fn clean(&self, offset: usize, mut bytes: Vec<u8>) -> Vec<u8> {
        self.0.clean(offset, &mut bytes);
        bytes
    }
}

#[wasm_bindgen(js_name = removeMetadata)]
pub fn remove_metadata(file: Vec<u8>) -> Result<Vec<u8>, JsError> {
    Ok(picture::remove_metadata(file)?)
}

fn to_attachment(value: &JsValue) -> Attachment {
    let mut file = Attachment::default();
    let number = |name| to_number(&field(value, name)).unwrap_or(0);
    file.name = text_field(value, "name");
    file.media_type = text_field(value, "mediaType");
    file.bytes = number("bytes");
    file.width = number("width") as u32;
    file.height = number("height") as u32;
    file.thumbnail = bytes_field(value, "thumbnail");
    file.parse_reference(&text_field(value, "reference"));
    file.digest = parse_hex(&text_field(value, "sha256")).unwrap_or_default();
    file
}

fn to_call(step: &str, argument: JsValue, id: &str) -> Result<Call, String> {
    let call = match step {
        "beginUpload" => ContentCall::BeginUpload(Box::new(NewUpload {
            to_user: parse_valid_user(&text_field(&argument, "to"))?,
            file: to_attachment(&argument),
            caption: text_field(&argument, "caption"),
            details: FromScript::from_js(field(&argument, "details"))?,
            digest: *bytes_field(&argument, "digest").first_chunk().ok_or("no digest")?,
            timer_seconds: FromScript::from_js(field(&argument, "timerSeconds"))?,
        })),
        "finishUpload" => ContentCall::FinishUpload,
        "backUp" => ContentCall::BackUp { new_key: argument.is_truthy() },
        "deleteBackup" => ContentCall::DeleteBackup,
        "restore" => ContentCall::Restore(String::from_js(argument)?),
        _ => return Err("unknown step: reload all tabs".to_owned()),
    };
    Ok(Call::Content(parse_message_id(id)?, call))
}

#[wasm_bindgen]
impl DeviceCore {
    /// Like a change. The result of `beginUpload` is the upload.
    pub fn step(&mut self, step: &str, argument: JsValue, id: &str) -> Result<(), JsError> {
        let to_result: fn(CallOutput) -> _ = |output| output.upload.as_deref().map(Upload::from);
        self.add_change(to_call(step, argument, id).map(|call| (call, to_result)))
            .map(drop)
            .map_err(|reason| JsError::new(&reason))
    }

    /// Sends a request about a file. `takeTransfer` returns its result with the same `number`.
    pub fn transfer(
        &mut self,
        number: u32,
        file: &JsValue,
        operation: i32,
        index: u32,
        chunk: &[u8],
        may_hold: bool,
    ) {
        let file = to_attachment(file);
        let transfers = self.transfers.clone();
        let operation = Operation::try_from(operation).unwrap_or_default();
        let request = match may_hold {
            true => file.holdable_write(index, chunk),
            false => file.request(operation, index, chunk),
        };
        let on_response = Callback::new(move |response: Result<_, SendError>| {
            let result =
                file.read_response(operation, index, response.map_err(|it| it.to_string()));
            if let Ok(mut transfers) = transfers.lock() {
                transfers.push((number, result));
            }
        });
        self.protocol.send_key_request(request, on_response);
    }

    #[wasm_bindgen(js_name = takeTransfer, unchecked_return_type = "unknown")]
    pub fn take_transfer(&mut self) -> JsValue {
        let Some((number, result)) = self.transfers.lock().ok().and_then(|mut it| it.pop()) else {
            return JsValue::UNDEFINED;
        };
        let error = match result {
            Ok(data) => {
                return new_object(&[("number", number.into()), ("data", bytes_to_js(&data))]);
            }
            Err(error) => error,
        };
        let code = match error {
            FileError::NotFound => "notFound",
            FileError::Damaged { .. } => "damaged",
            FileError::QuotaExceeded | FileError::StorageFull => "quota",
            _ => "refused",
        };
        new_object(&[
            ("number", number.into()),
            ("code", code.into()),
            ("message", error.to_string().into()),
        ])
    }
}
