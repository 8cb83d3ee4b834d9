//! A device without the client library. It acknowledges nothing by itself.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use switchboard_api::device::v1::{
    Accepted, Ack, ClientFrame, Error, Hello, KeyRequest, Ping, Read, Send, SendSignal,
    ServerFrame, client_frame, error::Code, key_request::Request, key_response::Response,
    server_frame::Frame,
};
use switchboard_api::v1::{self, AccessEntry, Message, change_access_request::Item};
use switchboard_api::{frame, limits::WINDOW_MAX};
use switchboard_harness::TIMEOUT;

pub(super) struct FrameDevice {
    stream: TcpStream,
    input: BytesMut,
    /// The frames that no call has waited for.
    pub(super) inbox: Vec<Frame>,
}

pub(super) fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

pub(super) fn new_id() -> Bytes {
    Bytes::copy_from_slice(uuid::Uuid::now_v7().as_bytes())
}

pub(super) fn message(to: &str, body: impl Into<Bytes>) -> Send {
    Send { message_id: new_id(), to_user: bytes(to), body: body.into(), ..Send::default() }
}

pub(super) fn entry(user: &str) -> AccessEntry {
    AccessEntry { user: bytes(user), ..AccessEntry::default() }
}

fn device_list(previous_version: u64) -> Option<v1::DeviceList> {
    Some(v1::DeviceList { version: previous_version + 1, signed: "list".into(), previous_version })
}

/// Repeats a request while the servers cannot answer, as during an election.
fn repeat<T>(mut request: impl FnMut() -> Result<T, Error>) -> Result<T, Code> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match request() {
            Err(error) if matches!(error.code(), Code::Unavailable | Code::Overloaded) => {
                assert!(Instant::now() < deadline, "{error:?}");
                std::thread::sleep(Duration::from_millis(100));
            }
            Err(error) => {
                assert!(error.code() != Code::RateLimited || error.retry_after_ms > 0, "{error:?}");
                return Err(error.code());
            }
            Ok(answer) => return Ok(answer),
        }
    }
}

impl FrameDevice {
    /// Returns when the whole mailbox is in `inbox`.
    pub(super) fn log_in(gateway: &str, user: &str, number: u32) -> Self {
        let logged_in = repeat(|| {
            let stream = TcpStream::connect(gateway).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream.set_nodelay(true).unwrap();
            let mut device = Self { stream, input: BytesMut::new(), inbox: Vec::new() };
            device.write(client_frame::Frame::Hello(Hello {
                user: bytes(user),
                device: number,
                window: WINDOW_MAX,
                push_token: format!("token of {user}"),
                accepts_signals: true,
                accepts_direct_receipts: true,
                ..Hello::default()
            }));
            let drained = device.take(|frame| match frame {
                Frame::Drained(_) => Some(Ok(())),
                Frame::Error(error) => Some(Err(error.clone())),
                Frame::Redirect(_) => {
                    Some(Err(Error { code: Code::Unavailable.into(), ..Error::default() }))
                }
                _ => None,
            });
            drained.map(|()| device)
        });
        logged_in.unwrap()
    }

    fn write(&mut self, frame: client_frame::Frame) {
        let mut output = BytesMut::new();
        frame::encode(&ClientFrame { frame: Some(frame) }, &mut output).unwrap();
        self.stream.write_all(&output).unwrap();
    }

    /// Waits for the first frame that `select` wants.
    pub(super) fn take<T>(&mut self, select: impl Fn(&Frame) -> Option<T>) -> T {
        loop {
            if let Some(index) = self.inbox.iter().position(|frame| select(frame).is_some()) {
                return select(&self.inbox.remove(index)).unwrap();
            }
            let mut chunk = [0; 16_384];
            match self.stream.read(&mut chunk) {
                Ok(length @ 1..) => self.input.extend_from_slice(&chunk[..length]),
                ended => panic!("{ended:?} after {:?}", self.inbox.last()),
            }
            while let Some(next) =
                frame::Decoder::new().next::<ServerFrame>(&mut self.input).unwrap()
            {
                self.inbox.extend(next.frame);
            }
        }
    }

    /// Whether `inbox` has a message, a receipt or a signal of `user`.
    pub(super) fn has_heard_from(&mut self, user: &str) -> bool {
        self.ping();
        self.inbox.iter().any(|frame| match frame {
            Frame::Deliver(deliver) => is_from(deliver.message.as_ref().unwrap(), user),
            Frame::Receipt(receipt) => receipt.by_user == user,
            Frame::Signal(signal) => signal.from.as_ref().unwrap().user == user,
            _ => false,
        })
    }

    pub(super) fn receive_from(&mut self, user: &str) -> Message {
        self.take(|frame| match frame {
            Frame::Deliver(deliver) => deliver.message.clone().filter(|it| is_from(it, user)),
            _ => None,
        })
    }

    pub(super) fn receive_and_acknowledge(&mut self, user: &str) -> Message {
        let message = self.receive_from(user);
        self.write(client_frame::Frame::Ack(Ack { up_to_seq: message.seq, ..Ack::default() }));
        message
    }

    fn ping(&mut self) {
        self.write(client_frame::Frame::Ping(Ping::default()));
        self.take(|frame| matches!(frame, Frame::Pong(_)).then_some(()));
    }

    /// Returns when the gateway has read the signal.
    pub(super) fn signal(&mut self, to: &str) {
        self.write(client_frame::Frame::Signal(SendSignal {
            to_user: bytes(to),
            body: "typing".into(),
        }));
        self.ping();
    }

    pub(super) fn send(&mut self, send: &Send) -> Result<Accepted, Code> {
        repeat(|| {
            self.write(client_frame::Frame::Send(send.clone()));
            self.take(|frame| match frame {
                Frame::Accepted(accepted) => Some(Ok(accepted.clone())),
                Frame::Error(error) => Some(Err(error.clone())),
                _ => None,
            })
        })
    }

    pub(super) fn greet(&mut self, to: &str) -> Result<(), Code> {
        self.send(&message(to, "hello")).map(drop)
    }

    pub(super) fn mark_read(&mut self, to: &str, ids: &[Bytes]) -> Result<(), Code> {
        repeat(|| {
            self.write(client_frame::Frame::Read(Read {
                to_user: bytes(to),
                message_ids: ids.into(),
            }));
            self.take(|frame| match frame {
                Frame::ReadAccepted(_) => Some(Ok(())),
                Frame::Error(error) => Some(Err(error.clone())),
                _ => None,
            })
        })
    }

    pub(super) fn ask(&mut self, request: &Request) -> Result<Response, Code> {
        self.ask_since(0, request)
    }

    pub(super) fn ask_since(
        &mut self,
        first_epoch: u64,
        request: &Request,
    ) -> Result<Response, Code> {
        repeat(|| {
            self.write(client_frame::Frame::KeyRequest(KeyRequest {
                id: 1,
                first_epoch,
                request: Some(request.clone()),
            }));
            self.take(|frame| match frame {
                Frame::KeyResponse(answer) => match answer.response.clone()? {
                    Response::Error(error) => Some(Err(error)),
                    response => Some(Ok(response)),
                },
                _ => None,
            })
        })
    }

    pub(super) fn change_access(&mut self, item: Item) -> Result<(), Code> {
        self.ask(&Request::ChangeAccess(item)).map(drop)
    }

    pub(super) fn set_entry(&mut self, entry: AccessEntry) -> Result<(), Code> {
        self.change_access(Item { entries: vec![entry], ..Item::default() })
    }

    pub(super) fn block(&mut self, user: &str) -> Result<(), Code> {
        self.set_entry(AccessEntry { blocked: Some(true), ..entry(user) })
    }

    /// Publishes `key 0` to `key 99`, and `fallback`.
    pub(super) fn publish_keys(&mut self) -> Result<(), Code> {
        let one_time_keys = (0..100).map(|number| format!("key {number}").into()).collect();
        let keys = Some(v1::DeviceKeys { one_time_keys, fallback_key: "fallback".into() });
        let request =
            v1::PublishKeysRequest { keys, device_list: device_list(0), ..<_>::default() };
        self.ask(&Request::Publish(request)).map(drop)
    }

    pub(super) fn claim_key(&mut self, user: &str) -> Result<Bytes, Code> {
        let request_id = new_id();
        let user = bytes(user);
        let request = v1::ClaimKeysRequest { claimer: None, request_id, user, devices: vec![1] };
        match self.ask(&Request::Claim(request))? {
            Response::Claim(mut claimed) => Ok(claimed.results.remove(0).key),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the gateway's first answer, which may end the connection.
    pub(super) fn remove_device(mut self, device: u32) -> Frame {
        let version = self.take(|frame| match frame {
            Frame::Welcome(welcome) => Some(welcome.device_list_version),
            _ => None,
        });
        let device = Some(v1::DeviceRef { user: Bytes::new(), device });
        let request = Request::Remove(v1::RemoveDeviceRequest {
            device,
            device_list: device_list(version),
            ..Default::default()
        });
        self.inbox.clear();
        self.write(client_frame::Frame::KeyRequest(KeyRequest {
            id: 1,
            request: Some(request),
            ..Default::default()
        }));
        self.take(|frame| Some(frame.clone()))
    }

    pub(super) fn report(&mut self, report: &v1::Report) -> Result<(), Code> {
        self.ask(&Request::Report(report.clone())).map(drop)
    }
}

fn is_from(message: &Message, user: &str) -> bool {
    message.from.as_ref().is_some_and(|from| from.user == user)
}

/// Makes requests until one is refused with `code`. Returns how many were accepted.
#[track_caller]
pub(super) fn count_until<T>(
    code: Code,
    mut request: impl FnMut(usize) -> Result<T, Code>,
) -> usize {
    let refused = (0..200).find_map(|number| Some((number, request(number).err()?)));
    let (accepted, refusal) = refused.expect("a request is refused");
    assert_eq!(refusal, code, "after {accepted} requests");
    accepted
}
