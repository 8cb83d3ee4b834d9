//! The lines that the gateway writes.

use std::time::SystemTime;

use bytes::Bytes;
use switchboard_api::text_id::derive_message_id;
use switchboard_engine::{
    ALL_DEVICES, DeviceId, ExpiryReceipt, TakeOptions,
    directory::{Devices, SendOptions, SenderRule},
    internal::AccessPolicy,
};
use uuid::Uuid;

use super::fields::{Base64Field, IdField, JsonText, LineFields, RepeatedValue, SeqField, quote};
use crate::window::AckTarget;

const DEFAULT_DEVICE: u16 = 1;

#[derive(PartialEq)]
pub(crate) enum PipeCommand {
    Connect { connection: u64, login: Box<PipeLogin> },
    Send { connection: u64, message: PipeMessage },
    Ack { connection: u64, target: AckTarget, request: Option<u64> },
    Close { connection: u64 },
    Watch { request: u64, users: Vec<Bytes> },
    Unwatch { request: u64 },
    Health { request: u64 },
    Call { request: u64, call: DirectoryCall },
}

#[derive(PartialEq)]
pub(crate) struct PipeLogin {
    pub(crate) device: DeviceId,
    pub(crate) is_shared: bool,
    pub(crate) earlier_tab: Option<u16>,
    pub(crate) issued_at: SystemTime,
    pub(crate) push_token: Option<String>,
    pub(crate) wants_receipts: bool,
    pub(crate) ack_up_to: Option<u64>,
}

#[derive(PartialEq)]
pub(crate) struct PipeMessageId {
    /// The id that the recipient sees.
    pub(crate) number: u128,
    pub(crate) as_given: RepeatedValue,
}

#[derive(PartialEq)]
pub(crate) struct PipeMessage {
    pub(crate) id: PipeMessageId,
    pub(crate) to: Devices,
    pub(crate) body: Vec<u8>,
    pub(crate) options: SendOptions,
}

/// A call that needs no connection, and has one answer.
#[derive(PartialEq)]
pub(crate) enum DirectoryCall {
    Send { from: DeviceId, message: PipeMessage },
    Locate { user: Bytes },
    Devices { user: Bytes },
    RemoveDevice { device: DeviceId },
    Revoke { devices: Devices },
    Erase { user: Bytes },
    SetPolicy { user: Bytes, policy: AccessPolicy },
    SetSenderRule { user: Bytes, sender: Bytes, rule: SenderRule },
    TakeExpired { options: TakeOptions },
    AckExpired { receipts: Vec<ExpiryReceipt> },
}

impl PipeCommand {
    pub(super) fn read(fields: &mut LineFields<'_>) -> Result<Self, String> {
        let JsonText(kind) = fields.required("type")?;
        let command = match &*kind {
            "connect" => Self::Connect {
                connection: fields.required("connection")?,
                login: Box::new(PipeLogin::read(fields)?),
            },
            "send" if !fields.has("from") => Self::Send {
                connection: fields.required("connection")?,
                message: PipeMessage::read(fields)?,
            },
            "ack" => {
                let connection = fields.required("connection")?;
                let target = read_ack_target(fields)?;
                Self::Ack { connection, target, request: fields.optional("request")? }
            }
            "close" => Self::Close { connection: fields.required("connection")? },
            "watch" => Self::Watch {
                request: fields.required("request")?,
                users: fields.required("users")?,
            },
            "unwatch" => Self::Unwatch { request: fields.required("request")? },
            "health" => Self::Health { request: fields.required("request")? },
            other => Self::Call {
                call: DirectoryCall::read(other, fields)?,
                request: fields.required("request")?,
            },
        };
        fields.check_all_used()?;
        Ok(command)
    }
}

impl PipeLogin {
    fn read(fields: &mut LineFields<'_>) -> Result<Self, String> {
        let device = read_device(fields, "user", "device", DEFAULT_DEVICE)?;
        let is_shared = fields.optional("shared")?.unwrap_or(false);
        if is_shared && device.device != DEFAULT_DEVICE {
            return Err("invalid `device`: a shared connection stands for device 1".to_owned());
        }
        let earlier_tab: Option<u64> = fields.optional("resume")?;
        if earlier_tab.is_some() && !is_shared {
            return Err("unexpected field `resume`: only a shared connection has a tab".to_owned());
        }
        Ok(Self {
            device,
            is_shared,
            // A page chooses this number. One that no tab can have is an unknown tab.
            earlier_tab: earlier_tab.and_then(|number| u16::try_from(number).ok()),
            issued_at: fields.required("issued_at_ms")?,
            push_token: fields.optional("push_token")?,
            wants_receipts: fields.optional("receipts")?.unwrap_or(false),
            ack_up_to: fields.optional("ack_up_to")?.map(|SeqField(seq)| seq),
        })
    }
}

impl PipeMessage {
    fn read(fields: &mut LineFields<'_>) -> Result<Self, String> {
        let IdField(text) = fields.required("id")?;
        let to = Devices::from(read_device(fields, "to", "to_device", ALL_DEVICES)?);
        let number = match Uuid::try_parse(&text) {
            Ok(uuid) => uuid.as_u128(),
            Err(_) => u128::from_be_bytes(derive_message_id(&text, to.user())),
        };
        let as_given = fields.copy_value("id").ok_or("missing `id`")?;
        let id = PipeMessageId { number, as_given };
        let body = match fields.optional("base64")? {
            Some(Base64Field(bytes)) => bytes,
            None => fields.required::<String>("text")?.into_bytes(),
        };
        Ok(Self { id, to, body, options: read_send_options(fields)? })
    }
}

fn read_send_options(fields: &mut LineFields<'_>) -> Result<SendOptions, String> {
    let mut options = SendOptions::new();
    if let Some(ttl) = fields.optional("ttl_ms")? {
        options = options.ttl(ttl);
    }
    if let Some(time) = fields.optional("ack_within_ms")? {
        options = options.ack_within(time);
    }
    if let Some(Base64Field(note)) = fields.optional("note_base64")? {
        options = options.note(note);
    } else if let Some(JsonText(note)) = fields.optional("note")? {
        options = options.note(&*note);
    }
    Ok(options)
}

impl DirectoryCall {
    fn read(kind: &str, fields: &mut LineFields<'_>) -> Result<Self, String> {
        Ok(match kind {
            // A gateway that passes on the fields of a device must not let it choose its name.
            "send" if fields.has("connection") => {
                return Err("unexpected field `from`: a connection sends as its device".to_owned());
            }
            "send" => Self::Send {
                from: read_device(fields, "from", "from_device", DEFAULT_DEVICE)?,
                message: PipeMessage::read(fields)?,
            },
            "locate" => Self::Locate { user: fields.required("user")? },
            "devices" => Self::Devices { user: fields.required("user")? },
            "remove_device" => {
                let user: Bytes = fields.required("user")?;
                Self::RemoveDevice { device: DeviceId::new(user, fields.required("device")?) }
            }
            "revoke" => {
                Self::Revoke { devices: read_device(fields, "user", "device", ALL_DEVICES)?.into() }
            }
            "erase" => Self::Erase { user: fields.required("user")? },
            "set_policy" => Self::SetPolicy {
                user: fields.required("user")?,
                policy: fields.required("policy")?,
            },
            "set_sender_rule" => Self::SetSenderRule {
                user: fields.required("user")?,
                sender: fields.required("sender")?,
                rule: fields.required("rule")?,
            },
            "take_expired" => Self::TakeExpired { options: read_take_options(fields)? },
            "ack_expired" => Self::AckExpired { receipts: fields.required("receipts")? },
            _ => {
                return Err(format!(
                    "unknown type {}: must be connect, send, ack, close, locate, devices, watch, \
                     unwatch, revoke, remove_device, erase, set_policy, set_sender_rule, \
                     take_expired, ack_expired or health",
                    quote(kind)
                ));
            }
        })
    }
}

fn read_take_options(fields: &mut LineFields<'_>) -> Result<TakeOptions, String> {
    let mut options = TakeOptions::new();
    if let Some(max) = fields.optional::<u64>("max")? {
        options = options.max(usize::try_from(max).unwrap_or(usize::MAX));
    }
    if let Some(lease) = fields.optional("lease_ms")? {
        options = options.lease(lease);
    }
    if let Some(wait) = fields.optional("wait_ms")? {
        options = options.wait(wait);
    }
    Ok(options)
}

fn read_ack_target(fields: &mut LineFields<'_>) -> Result<AckTarget, String> {
    if let Some(SeqField(seq)) = fields.optional("up_to")? {
        return Ok(AckTarget::UpTo(seq));
    }
    fields.required("seq").map(|SeqField(seq)| AckTarget::Seq(seq))
}

fn read_device(
    fields: &mut LineFields<'_>,
    user_field: &str,
    number_field: &str,
    default_number: u16,
) -> Result<DeviceId, String> {
    let user: Bytes = fields.required(user_field)?;
    let number = fields.optional(number_field)?.unwrap_or(default_number);
    Ok(DeviceId::new(user, number))
}
