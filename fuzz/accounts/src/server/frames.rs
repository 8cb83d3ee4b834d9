//! Answers the frames of a device as the servers do.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{
        self as frames, client_frame, error::Code, key_request::Request, key_response::Response,
        receipt::State, server_frame::Frame,
    },
    own_copy,
    signed_list::{ListRequest, SignedList, check_change},
    silent_message::wakes_device,
    v1::{self, ItemStatus},
};
use switchboard_core::{
    SignedDeviceList,
    protocol::{KeyStatus, Login},
};
use switchboard_engine::{
    CommandStatus, DeviceId, MessageKind,
    internal::{
        AccessCommand, AccessPolicy, Ack, BudgetCharge, Claim, ClaimKey, Command, Enqueue,
        EnqueueFromUser, EnqueueReply, PublishKeys, Release, Reply, SetDeviceList,
        SetListedDevices, StoredMessage,
    },
};

use super::{PlantedBug, Server, WakeUp};

pub(crate) struct Connection {
    pub(super) device: DeviceId,
    /// For each recipient, the message that the device must repeat before any other.
    pub(super) first_refused: BTreeMap<Bytes, Bytes>,
    pub(crate) epoch: u64,
    pub(crate) login: Login,
    delivered_up_to: u64,
    unacked: BTreeMap<u64, StoredMessage>,
    is_drained: bool,
}

impl Server {
    /// `None` if the login is refused.
    pub(crate) fn log_in(&mut self, device: DeviceId) -> Option<Connection> {
        if self.state.revoked.contains(&(device.user.to_vec(), device.device)) {
            return None;
        }
        let claim = Claim {
            device: device.clone(),
            gateway_id: 1,
            incarnation: 1,
            connection_id: 1,
            push_token: Bytes::new(),
        };
        let Reply::Claimed(claimed) = self.apply(&Command::Claim(claim)) else { unreachable!() };
        let keys = self.shard.key_status(&device);
        let stored = self.shard.mailbox_history(&device);
        let history = v1::MailboxHistory {
            generation: self.generation.into(),
            losses: stored.unwrap_or_default().losses,
            acknowledged_epoch: stored.unwrap_or_default().acknowledged_epoch,
            acknowledged_seq: stored.unwrap_or_default().acknowledged_seq,
            has_keys: stored.is_some(),
        };
        let login = Login {
            access_version: self.access_version(&device.user),
            device: device.device,
            key_status: KeyStatus {
                one_time_keys: keys.one_time_keys.into(),
                device_list_version: keys.device_list_version,
            },
            mailbox_history: (self.planted != Some(PlantedBug::NoMailboxHistory))
                .then_some(history),
        };
        let epoch = claimed.epoch;
        let unacked = BTreeMap::new();
        let connection = Connection {
            device,
            first_refused: BTreeMap::new(),
            epoch,
            login,
            delivered_up_to: 0,
            unacked,
            is_drained: false,
        };
        (claimed.status == CommandStatus::Ok).then_some(connection)
    }

    pub(crate) fn log_out(&mut self, Connection { device, epoch, .. }: Connection) {
        self.apply(&Command::Release(Release { device, epoch }));
    }

    pub(crate) fn is_current(&self, Connection { device, epoch, .. }: &Connection) -> bool {
        self.shard.session(&device.user, device.device).is_some_and(|it| it.epoch == *epoch)
            && !self.state.revoked.contains(&(device.user.to_vec(), device.device))
    }

    /// The frames for the next few messages of the mailbox.
    pub(crate) fn deliver(&mut self, connection: &mut Connection) -> Vec<Frame> {
        let page = self.shard.fetch(&connection.device, connection.delivered_up_to, 8, 1 << 20);
        let page = page.expect("the disk has no faults");
        let mut frames = Vec::new();
        for message in page.messages {
            let seq = message.seq;
            let is_own = message.from.user == connection.device.user;
            let original = if is_own { own_copy::original(&message.message_id) } else { None };
            connection.delivered_up_to = seq;
            connection.unacked.insert(seq, message.clone());
            if message.kind == MessageKind::Receipt {
                let receipt = frames::Receipt::decode(message.body).expect("a receipt");
                frames.push(Frame::Receipt(frames::Receipt { seq, ..receipt }));
            } else if original.is_some() && message.from == connection.device {
                self.acknowledge(connection, &frames::Ack { seqs: vec![seq], ..<_>::default() });
            } else {
                let from =
                    v1::DeviceRef { user: message.from.user, device: message.from.device.into() };
                let message = v1::Message {
                    message_id: original.unwrap_or(message.message_id).to_vec().into(),
                    from: Some(from),
                    seq,
                    enqueued_at_ms: message.enqueued_at_ms,
                    body: message.body,
                    ..<_>::default()
                };
                frames.push(Frame::Deliver(frames::Deliver {
                    message: Some(message),
                    own_copy: original.is_some(),
                }));
            }
        }
        if !page.more && !std::mem::replace(&mut connection.is_drained, true) {
            frames.push(Frame::Drained(frames::Drained {}));
        }
        frames
    }

    pub(crate) fn answer(
        &mut self,
        connection: &mut Connection,
        frame: client_frame::Frame,
    ) -> Option<Frame> {
        if let Some(refusal) = self.refuse_unreachable(connection, &frame) {
            return Some(refusal);
        }
        let from = connection.device.clone();
        match frame {
            client_frame::Frame::Send(send) => return Some(self.send(from, send)),
            client_frame::Frame::Ack(ack) => self.acknowledge(connection, &ack),
            client_frame::Frame::Read(frames::Read { to_user, message_ids }) => {
                let to = DeviceId::new(to_user, 0);
                message_ids.iter().for_each(|id| self.store_receipt(&from, &to, id, State::Read));
                return Some(Frame::ReadAccepted(frames::ReadAccepted { message_ids }));
            }
            client_frame::Frame::KeyRequest(frames::KeyRequest { id, request, .. }) => {
                let response = self.answer_key_request(&from, request?).unwrap_or_else(|message| {
                    Response::Error(frames::Error {
                        code: Code::Invalid.into(),
                        message,
                        ..<_>::default()
                    })
                });
                return Some(Frame::KeyResponse(frames::KeyResponse {
                    id,
                    response: Some(response),
                }));
            }
            _ => {}
        }
        None
    }

    pub(crate) fn enqueue(&mut self, enqueue: Enqueue, list_version: Option<u64>) -> EnqueueReply {
        let checked = EnqueueFromUser::new(AccessPolicy::Everybody, list_version, enqueue);
        let command = Command::EnqueueFromUser(checked);
        let Reply::Enqueued(reply) = self.apply(&command) else { unreachable!() };
        reply
    }

    /// Applies the rule of the chat process.
    fn note_wake_ups(&mut self, message: &Enqueue, reply: &EnqueueReply) {
        let Enqueue { to_user, message_id, from, .. } = message;
        let delivered = v1::Message {
            message_id: message_id.to_vec().into(),
            from: Some(v1::DeviceRef { user: from.user.clone(), device: from.device.into() }),
            is_muted: self.shard.is_muted(to_user, &from.user),
            ..<_>::default()
        };
        if wakes_device(&delivered, to_user) {
            for stored in reply.stored.iter().filter(|it| it.status == CommandStatus::Ok) {
                let device = DeviceId::new(to_user.clone(), stored.device);
                self.wake_ups.push(WakeUp { device, message_id: *message_id });
            }
        }
    }

    fn send(&mut self, from: DeviceId, send: frames::Send) -> Frame {
        let frames::Send { message_id: id, to_user, to_device, body, .. } = send;
        let message_id = id[..].try_into().expect("an id");
        let kind = MessageKind::Content;
        let to_device = to_device as u16;
        if to_device == 0 {
            // The recipient is no stranger any more, and gets a larger share of the sender's mailbox.
            let mut charge = BudgetCharge::default();
            charge.recipients.push((to_user.clone(), true));
            self.apply(&Command::Access(from.user.clone(), AccessCommand::Charge(charge)));
        }
        let message = Enqueue { to_user, to_device, message_id, from, ttl_ms: 0, kind, body };
        let reply = self.enqueue(message.clone(), send.device_list_version);
        self.note_wake_ups(&message, &reply);
        let code = match reply.status {
            CommandStatus::Ok | CommandStatus::Duplicate => {
                if send.to_own_devices
                    && let Some(message_id) = own_copy::id(&id)
                {
                    let to_user = message.from.user.clone();
                    self.enqueue(Enqueue { to_user, message_id, ..message }, None);
                }
                return Frame::Accepted(frames::Accepted { message_id: id, ..<_>::default() });
            }
            CommandStatus::Fenced => Code::DevicesChanged,
            CommandStatus::MailboxFull => Code::MailboxFull,
            _ => Code::Invalid,
        };
        let message = code.as_str_name().to_owned();
        Frame::Error(frames::Error {
            code: code.into(),
            message,
            retry_after_ms: 0,
            message_id: id,
        })
    }

    fn acknowledge(&mut self, connection: &mut Connection, ack: &frames::Ack) {
        let is_acked = |seq: &u64| {
            *seq <= ack.up_to_seq || ack.seqs.contains(seq) || ack.unreadable_seqs.contains(seq)
        };
        let seqs: Vec<u64> = connection.unacked.keys().copied().filter(is_acked).collect();
        let device = connection.device.clone();
        let epoch = connection.epoch;
        for message in seqs.iter().filter_map(|seq| connection.unacked.remove(seq)) {
            let is_copy = message.from.user == device.user
                && own_copy::original(&message.message_id).is_some();
            let is_read = !ack.unreadable_seqs.contains(&message.seq)
                || self.planted == Some(PlantedBug::ReceiptForUnreadable);
            if message.kind == MessageKind::Content && is_read && !is_copy {
                self.store_receipt(&device, &message.from, &message.message_id, State::Delivered);
            }
        }
        self.apply(&Command::Ack(Ack { device, epoch, up_to_seq: 0, seqs }));
    }

    fn store_receipt(&mut self, by: &DeviceId, to: &DeviceId, id: &[u8], state: State) {
        let receipt = frames::Receipt {
            message_id: id.to_vec().into(),
            state: state.into(),
            by_user: by.user.clone(),
            by_device: by.device.into(),
            ..<_>::default()
        };
        let mut message_id: [u8; 16] = id.try_into().expect("an id");
        message_id[15] ^= 1 + state as u8;
        let kind = MessageKind::Receipt;
        let body = receipt.encode_to_vec().into();
        let to_user = to.user.clone();
        let to_device = to.device;
        let from = by.clone();
        self.enqueue(Enqueue { to_user, to_device, message_id, from, ttl_ms: 0, kind, body }, None);
    }

    /// Asks for the removal of a device with the user's present list, from which somebody without
    /// the user's key has taken that device.
    pub(crate) fn remove_with_forged_list(&mut self, device: &DeviceId) -> Result<(), String> {
        let (previous_version, signed) = self.shard.device_list(&device.user).ok_or("no list")?;
        let (mut signed, mut content) = SignedList::parse(&signed).ok_or("no signed list")?;
        content.devices.retain(|listed| listed.device != u32::from(device.device));
        content.version += 1;
        signed.list = content.encode_to_vec();
        let signed = signed.encode_to_vec().into();
        let request = v1::RemoveDeviceRequest {
            device: Some(v1::DeviceRef { user: device.user.clone(), device: device.device.into() }),
            device_list: Some(v1::DeviceList {
                version: content.version,
                signed,
                previous_version,
            }),
            ..Default::default()
        };
        self.answer_key_request(device, Request::Remove(request)).map(drop)
    }

    fn answer_key_request(
        &mut self,
        from: &DeviceId,
        request: Request,
    ) -> Result<Response, String> {
        Ok(match request {
            Request::Publish(v1::PublishKeysRequest { keys, device_list, .. }) => {
                if let Some(keys) = keys {
                    let device = from.clone();
                    let one_time_keys = keys.one_time_keys.len() as u16;
                    let keys = keys.encode_to_vec().into();
                    self.apply(&Command::PublishKeys(PublishKeys { device, one_time_keys, keys }));
                }
                let request = ListRequest::Publish { forbids_reset: false };
                let status = device_list.map(|list| self.replace_list(&from.user, list, request));
                Response::Publish(v1::PublishKeysResponse {
                    status: status.transpose()?.unwrap_or_default().into(),
                })
            }
            Request::Remove(v1::RemoveDeviceRequest { device, device_list, .. }) => {
                let number = device.unwrap_or_default().device;
                let list = device_list.unwrap_or_default();
                let status = self.replace_list(&from.user, list, ListRequest::Remove(number))?;
                if status == ItemStatus::Ok {
                    self.remove_device(DeviceId::new(from.user.clone(), number as u16));
                }
                Response::Remove(v1::RemoveDeviceResponse { status: status.into() })
            }
            Request::ChangeAccess(item) => Response::ChangeAccess(self.change_blocks(&item)),
            Request::GetAccess(_) => Response::GetAccess(self.read_blocks(&from.user)),
            Request::File(request)
                if let Some(code) = self.storage_error
                    && request.operation() != frames::file_request::Operation::ReadIndex =>
            {
                let code = code.into();
                Response::Error(frames::Error { code, retry_after_ms: 2_000, ..<_>::default() })
            }
            Request::File(request) => {
                Response::File(self.answer_backup_request(&from.user, request))
            }
            Request::Report(_) => panic!("no simulated user reports"),
            Request::Devices(v1::DevicesRequest { user }) => {
                let list = self.shard.device_list(&user);
                let device_list = list.map(|(version, signed)| v1::DeviceList {
                    version,
                    signed,
                    previous_version: 0,
                });
                let removed = self.shard.removed_devices(&user).into_iter().map(u32::from);
                let removed_devices =
                    if user == from.user { removed.collect() } else { Vec::new() };
                Response::Devices(v1::DevicesResponse {
                    device_list,
                    removed_devices,
                    ..<_>::default()
                })
            }
            Request::Claim(v1::ClaimKeysRequest { request_id, user, devices, .. }) => {
                let request_id = request_id[..].try_into().expect("an id");
                let results = devices.into_iter().map(|number| {
                    let device = DeviceId::new(user.clone(), number as u16);
                    let key =
                        self.claim_key(ClaimKey { device, claimer: from.clone(), request_id });
                    v1::claim_keys_response::Result {
                        device: number,
                        status: 0,
                        key: key.unwrap_or_default(),
                    }
                });
                Response::Claim(v1::ClaimKeysResponse { results: results.collect() })
            }
        })
    }

    fn claim_key(&mut self, claim: ClaimKey) -> Option<Bytes> {
        let published =
            self.shard.published_keys(&claim.device).expect("the disk has no faults")?;
        let Reply::KeyClaimed(reply) = self.apply(&Command::ClaimKey(claim)) else {
            unreachable!()
        };
        let keys = v1::DeviceKeys::decode(published.keys).expect("published keys");
        let number = reply.key?.one_time_key;
        Some(number.map_or(&keys.fallback_key, |it| &keys.one_time_keys[usize::from(it)]).clone())
    }

    fn replace_list(
        &mut self,
        user: &Bytes,
        list: v1::DeviceList,
        request: ListRequest,
    ) -> Result<ItemStatus, String> {
        let (current_version, current) = self.shard.device_list(user).unzip();
        if current.as_ref() == Some(&list.signed) && !matches!(request, ListRequest::Remove(_)) {
            return Ok(ItemStatus::Ok);
        }
        if current_version.unwrap_or(0) != list.previous_version {
            return Ok(ItemStatus::Fenced);
        }
        let is_authentic = |_: &SignedList| {
            SignedDeviceList::from_bytes(list.signed.to_vec()).verify(user, None).is_ok()
        };
        check_change(user, current.as_deref(), &list, request, self.now_ms, is_authentic)
            .map_err(|error| error.to_string())?;
        let v1::DeviceList { version, signed: list, previous_version } = list;
        let devices = SignedList::parse(&list).expect("checked").1.numbers().collect();
        let command = SetDeviceList { user: user.clone(), previous_version, version, list };
        if self.apply(&Command::SetDeviceList(command)) != Reply::Done(CommandStatus::Ok) {
            return Ok(ItemStatus::Fenced);
        }
        self.apply(&Command::SetListedDevices(SetListedDevices::new(
            user.clone(),
            version,
            devices,
        )));
        Ok(ItemStatus::Ok)
    }
}
