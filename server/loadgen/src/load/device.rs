//! A minimal device for load tests: one connection that sends messages and acknowledges everything
//! it receives.
//!
//! Unlike the device library, this device stores no messages and resends none, so a message that is
//! lost on the way is counted as lost. One acknowledgement covers all frames that are read
//! together.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use switchboard_api::device::v1::{
    Ack, ClientFrame, Hello, Pong, Send, ServerFrame, Welcome, client_frame, error, server_frame,
};
use switchboard_api::{direct_receipt::is_direct, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;

/// How long a gateway may take to answer a Hello.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(20);
/// Free space in the input buffer before each read.
pub(crate) const READ_BYTES: usize = 16 * 1024;

/// Identifies a message of a run.
pub(crate) type MessageId = [u8; 16];

/// Callbacks that a device invokes as it reads frames from its gateway.
pub(crate) trait DeviceObserver: std::marker::Send + Sync + 'static {
    /// Called when the gateway has accepted a message from this device, so the message is durable.
    fn on_accepted(&self, id: &MessageId);
    /// Called when a message arrives at this device.
    fn on_delivered(&self, id: &MessageId);
    /// Called when the gateway has refused a message from this device.
    fn on_refused(&self, id: &MessageId, refusal: SendRefusal);
    /// Called when the connection has ended. From then on, [`LoadDevice::send`] fails.
    fn on_disconnected(&self) {}
}

/// A connected device.
pub(crate) struct LoadDevice {
    /// Encoded frames to write. Locked to add a frame, or to take all.
    output: Mutex<BytesMut>,
    has_output: Notify,
    is_disconnected: AtomicBool,
}

/// Why the gateway did not accept a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendRefusal {
    /// The name of the error code.
    pub(crate) code: &'static str,
    /// How long to wait before retrying. Zero means that the message must not be retried.
    pub(crate) retry_after: Duration,
}

impl LoadDevice {
    /// Connects and logs in. Background tasks then serve the connection until it ends.
    pub(crate) async fn connect(
        address: &str,
        hello: Hello,
        observer: Arc<impl DeviceObserver>,
    ) -> io::Result<(Arc<LoadDevice>, Welcome)> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (mut reader, writer) = stream.into_split();
        let device = Arc::new(LoadDevice {
            output: Mutex::new(BytesMut::new()),
            has_output: Notify::new(),
            is_disconnected: AtomicBool::new(false),
        });
        device.queue_frame(client_frame::Frame::Hello(hello))?;
        tokio::spawn(write_output(device.clone(), writer));
        let mut input = BytesMut::with_capacity(READ_BYTES);
        let welcome = wait_for_welcome(&mut reader, &mut input);
        let welcome = tokio::time::timeout(WELCOME_TIMEOUT, welcome).await??;
        let reading = device.clone();
        tokio::spawn(async move {
            read_frames(&reading, reader, input, &*observer).await;
            reading.is_disconnected.store(true, Ordering::SeqCst);
            observer.on_disconnected();
        });
        Ok((device, welcome))
    }

    /// Sends a message. The observer learns what becomes of it.
    pub(crate) fn send(
        &self,
        id: MessageId,
        to_user: Bytes,
        ttl_ms: u64,
        body: Bytes,
    ) -> io::Result<()> {
        if self.is_disconnected.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let message_id = Bytes::copy_from_slice(&id);
        let send = Send { message_id, to_user, to_device: 1, ttl_ms, body, ..Send::default() };
        self.queue_frame(client_frame::Frame::Send(send))
    }

    fn queue_frame(&self, frame: client_frame::Frame) -> io::Result<()> {
        let frame = ClientFrame { frame: Some(frame) };
        frame::encode(&frame, &mut self.output.lock()).map_err(io::Error::other)?;
        self.has_output.notify_one();
        Ok(())
    }
}

async fn wait_for_welcome(reader: &mut OwnedReadHalf, input: &mut BytesMut) -> io::Result<Welcome> {
    loop {
        match next_frame(input)? {
            Some(server_frame::Frame::Welcome(welcome)) => return Ok(welcome),
            Some(server_frame::Frame::Error(error)) => {
                let code = error::Code::try_from(error.code).unwrap_or_default();
                let message = format!("{} ({})", error.message, code.as_str_name());
                return Err(io::Error::other(message));
            }
            Some(_) => {}
            None if reader.read_buf(input).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    }
}

pub(crate) fn next_frame(input: &mut BytesMut) -> io::Result<Option<server_frame::Frame>> {
    let frame: Option<ServerFrame> = frame::Decoder::new().next(input).map_err(io::Error::other)?;
    // A frame of an unknown kind is replaced by a Pong, which is ignored.
    Ok(frame.map(|frame| frame.frame.unwrap_or(server_frame::Frame::Pong(Pong { nonce: 0 }))))
}

async fn write_output(device: Arc<LoadDevice>, mut writer: OwnedWriteHalf) {
    loop {
        device.has_output.notified().await;
        // Tokio runs a woken task next, so without the yield each frame would get its own write.
        tokio::task::yield_now().await;
        let bytes = device.output.lock().split();
        if !bytes.is_empty() && writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

/// Reads until the connection ends.
async fn read_frames(
    device: &LoadDevice,
    mut reader: OwnedReadHalf,
    mut input: BytesMut,
    observer: &impl DeviceObserver,
) {
    let mut acknowledged_seq = 0;
    loop {
        let mut ack = Ack { up_to_seq: acknowledged_seq, ..<_>::default() };
        loop {
            match next_frame(&mut input) {
                Ok(Some(frame)) => match handle_frame(observer, &frame) {
                    seq if is_direct(seq) => ack.seqs.push(seq),
                    seq => ack.up_to_seq = ack.up_to_seq.max(seq),
                },
                Ok(None) => break,
                Err(_) => return,
            }
        }
        if ack.up_to_seq > acknowledged_seq || !ack.seqs.is_empty() {
            acknowledged_seq = ack.up_to_seq;
            if device.queue_frame(client_frame::Frame::Ack(ack)).is_err() {
                return;
            }
        }
        input.reserve(READ_BYTES);
        if !matches!(reader.read_buf(&mut input).await, Ok(1..)) {
            return;
        }
    }
}

/// Handles a frame from the gateway. Returns the seq to acknowledge, or 0 if there is none.
fn handle_frame(observer: &impl DeviceObserver, frame: &server_frame::Frame) -> u64 {
    match frame {
        server_frame::Frame::Deliver(deliver) => {
            let Some(message) = &deliver.message else { return 0 };
            if let Ok(id) = MessageId::try_from(&message.message_id[..]) {
                observer.on_delivered(&id);
            }
            message.seq
        }
        server_frame::Frame::Receipt(receipt) => receipt.seq,
        server_frame::Frame::Accepted(accepted) => {
            if let Ok(id) = MessageId::try_from(&accepted.message_id[..]) {
                observer.on_accepted(&id);
            }
            0
        }
        server_frame::Frame::Error(error) => {
            if let Ok(id) = MessageId::try_from(&error.message_id[..]) {
                let retry_after = Duration::from_millis(error.retry_after_ms);
                observer
                    .on_refused(&id, SendRefusal { code: error.code().as_str_name(), retry_after });
            }
            0
        }
        _ => 0,
    }
}

/// Microseconds since an instant, at least 1.
pub(crate) fn micros_since(instant: Instant) -> u64 {
    u64::try_from(instant.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
}
