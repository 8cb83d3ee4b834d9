//! QR codes, for safety numbers and link codes.

use qrcodegen::{QrCode, QrCodeEcc};
use wasm_bindgen::prelude::{JsError, wasm_bindgen};

/// Encodes `text` as a QR code. Returns its square matrix, row by row: 1 for a dark module, 0 for a
/// light one.
#[wasm_bindgen(js_name = encodeQrCode)]
pub fn encode_qr_code(text: &str) -> Result<Vec<u8>, JsError> {
    let code = &QrCode::encode_text(text, QrCodeEcc::Low).map_err(|_| {
        JsError::new(&format!("the text has {} bytes: too many for a QR code", text.len()))
    })?;
    let row = |y| (0..code.size()).map(move |x| u8::from(code.get_module(x, y)));
    Ok((0..code.size()).flat_map(row).collect())
}
