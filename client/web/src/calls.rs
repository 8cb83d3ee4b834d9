//! The calls of the application. `ts/messenger.ts` describes them.

#![allow(missing_docs)]

use js_sys::{Array, JsString};
use switchboard_core::{
    MessengerState,
    api::{
        calls::{self, PreparedChange, ReadError},
        script_name,
    },
    runtime::Call,
    store::Store,
    text_ids::{parse_message_id, parse_user},
};
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

use crate::{
    DeviceCore,
    convert::{FromScript, ToScript},
    rows::ScriptRows,
    task::Task,
};

fn decompose(text: &str) -> String {
    JsString::from(text).normalize("NFKD").to_lower_case().into()
}

// As in release 0.2, queries and reads take a user whose id is invalid for an unknown one.
macro_rules! dispatch_calls {
    ($($section:ident $_context:tt $_doc:tt $name:ident($($argument:ident: $_type:ty),*)
        $_defaults:tt $_output:tt $_body:tt
    )*) => {
        fn dispatch(core: &mut DeviceCore, name: &str, args: &Array, id: &str) -> Result<JsValue, String> {
            let is_called = |known| name == script_name(known);
            let mut args = args.iter();
            $(if is_called(stringify!($name)) {
                $(let $argument = FromScript::from_js(args.next().into())?;)*
                return Ok(dispatch_calls!(@$section core id $name $($argument)*));
            })*
            Err(format!("unknown call `{name}`: reload all tabs"))
        }
    };
    (@changes $core:ident $id:ident $name:ident $($argument:ident)*) => {
        $core.add_change(calls::$name(parse_message_id($id)?, $($argument),*))?
    };
    (@queries $core:ident $_id:ident $name:ident $($argument:ident)*) => {
        calls::$name($core.runtime.borrow().state(), $($argument),*).unwrap_or_default().to_js()
    };
    (@reads $core:ident $_id:ident $name:ident $($argument:ident)*) => {{
        let cipher = $core.cipher.clone();
        JsValue::from(Task::new(async move {
            let store = Store::new(ScriptRows, cipher.as_ref().as_ref());
            match calls::$name(&store, decompose, $($argument),*).await {
                Err(ReadError::Rows(error)) => Err(error),
                found => Ok(found.unwrap_or_default().to_js()),
            }
        }))
    }};
}

switchboard_core::with_call_definition!(dispatch_calls);

impl DeviceCore {
    pub(crate) fn add_change<T: ToScript + 'static>(
        &mut self,
        change: Result<PreparedChange<T>, String>,
    ) -> Result<JsValue, String> {
        let (call, to_result) = change?;
        self.calls.push(call);
        self.to_results.push(Box::new(move |output| match output.refusal {
            Some(refusal) => JsError::from(refusal).into(),
            None => to_result(output).to_js(),
        }));
        Ok(JsValue::UNDEFINED)
    }
}

#[wasm_bindgen]
impl DeviceCore {
    /// Makes a call of the definition. A change needs a new `id`, and joins the next transaction. A
    /// query returns its answer, and a read a `Task`.
    #[wasm_bindgen(unchecked_return_type = "unknown")]
    pub fn call(&mut self, name: &str, args: &Array, id: &str) -> Result<JsValue, JsError> {
        dispatch(self, name, args, id).map_err(|reason| JsError::new(&reason))
    }

    #[wasm_bindgen(js_name = lookUp)]
    pub fn look_up(&mut self, user: &str) {
        drop(self.add_change(Ok((Call::LookUp(parse_user(user)), drop))));
    }
}

/// These read the state in memory.
#[wasm_bindgen]
impl DeviceCore {
    fn read<T>(&self, user: &str, read: fn(&MessengerState, &[u8]) -> T) -> T {
        read(self.runtime.borrow().state(), &parse_user(user))
    }

    #[wasm_bindgen(js_name = unlinkedDevices)]
    pub fn unlinked_devices(&self) -> Vec<u16> {
        self.runtime.borrow().state().unlinked_devices().to_vec()
    }

    #[wasm_bindgen(js_name = isLookingUp)]
    pub fn is_looking_up(&self, user: &str) -> bool {
        self.read(user, MessengerState::is_looking_up)
    }

    #[wasm_bindgen(js_name = safetyNumber)]
    pub fn safety_number(&self, user: &str) -> Option<String> {
        self.read(user, MessengerState::safety_number).map(|number| number.to_string())
    }

    #[wasm_bindgen(js_name = isTyping)]
    pub fn is_typing(&self, user: &str) -> bool {
        self.read(user, MessengerState::is_typing)
    }

    #[wasm_bindgen(js_name = isPresent)]
    pub fn is_present(&self, user: &str) -> bool {
        self.read(user, MessengerState::is_present)
    }
}
