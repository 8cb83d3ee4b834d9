//! What the clients and servers of all rpcs share. Not a stable interface.
//!
//! tonic and prost are generic over messages and buffers. Used directly, they are compiled again
//! for each rpc, in each crate that makes or serves a call. Here tonic sees only [`AnyMessage`] and
//! [`Bytes`], and the encoding of each message is compiled once, in this crate.

pub mod client;

use std::{any::Any, fmt, marker::PhantomData, pin::Pin, sync::Arc};

use bytes::{Buf as _, Bytes};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::v1::{forwarded_answer::Answer, forwarded_call::Call};

/// The metadata with which a client limits how long a node holds its call for a leader, in ms.
pub const HOLD_MS_HEADER: &str = "switchboard-hold-ms";
/// The metadata with which a client says how long ago it has first made a repeated call, in ms.
pub const WAITED_MS_HEADER: &str = "switchboard-waited-ms";

/// An rpc. [`v1::methods`](crate::v1::methods) has a type for each.
pub trait Method: 'static {
    /// The path of the rpc in HTTP: `/package.Service/Method`.
    const PATH: &'static str;
    /// The message that the client sends.
    type Request: WireMessage;
    /// [`Single`] or [`Streamed`].
    type RequestForm;
    /// The message that the server sends.
    type Response: WireMessage;
    /// [`Single`] or [`Streamed`].
    type ResponseForm;
}

/// The rpc `M`, for a handler that reads and writes the bytes of its messages.
#[derive(Debug)]
pub struct Undecoded<M>(PhantomData<M>);

impl<M: Method> Method for Undecoded<M> {
    const PATH: &'static str = M::PATH;
    type Request = Bytes;
    type RequestForm = M::RequestForm;
    type Response = Bytes;
    type ResponseForm = M::ResponseForm;
}

/// One side of a call sends exactly one message.
#[derive(Debug)]
pub enum Single {}

/// One side of a call sends a stream of messages.
#[derive(Debug)]
pub enum Streamed {}

/// Splits the path of an rpc into the full name of its service and the name of its method.
#[must_use]
pub fn split_path(path: &str) -> (&str, &str) {
    path.trim_start_matches('/').split_once('/').unwrap_or_default()
}

/// A request or response of an rpc.
pub trait WireMessage: Any + Send + Sync {
    /// Appends the encoded message to `out`.
    fn write_to(&self, out: &mut EncodeBuf<'_>);

    /// The length of the encoded message, or 0 if it is unknown.
    fn wire_len(&self) -> usize {
        0
    }

    /// Decodes a message. Its fields of type `bytes` share the memory of `encoded`.
    ///
    /// # Errors
    /// INTERNAL, if `encoded` is not a message of this type.
    fn read_from(encoded: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// Leaves a received message encoded.
impl WireMessage for Bytes {
    fn write_to(&self, out: &mut EncodeBuf<'_>) {
        bytes::BufMut::put_slice(out, self);
    }

    fn wire_len(&self) -> usize {
        self.len()
    }

    fn read_from(encoded: Bytes) -> Result<Self, Status> {
        Ok(encoded)
    }
}

/// A request that one store node can forward to another: a field of `ForwardedCall`.
pub trait NodeRequest: Send + 'static {
    /// The field of `ForwardedAnswer` with the same name.
    type Response: Send + 'static;

    /// Wraps the request for forwarding.
    fn into_call(self) -> Call;

    /// Unwraps the response. `None` if `answer` is for another kind of request.
    fn unwrap_answer(answer: Answer) -> Option<Self::Response>;
}

/// A message of any type that waits to be encoded.
#[derive(Clone)]
pub struct AnyMessage(Arc<dyn WireMessage>);

impl AnyMessage {
    /// Hides the type of `message`.
    pub fn new(message: impl WireMessage) -> Self {
        Self(Arc::new(message))
    }

    /// Hides the type of a message that the caller goes on reading.
    pub fn shared(message: Arc<impl WireMessage>) -> Self {
        Self(message)
    }

    /// See [`WireMessage::wire_len`].
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.0.wire_len()
    }

    /// The message, if it has this type.
    #[must_use]
    pub fn downcast_ref<M: WireMessage>(&self) -> Option<&M> {
        (&*self.0 as &dyn Any).downcast_ref()
    }
}

/// The response of a node in the same process to an [`AnyMessage`].
pub type LocalResponse = Pin<Box<dyn Future<Output = Result<Box<dyn Any + Send>, Status>> + Send>>;

impl fmt::Debug for AnyMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnyMessage")
    }
}

/// Sends messages of any type, and receives messages of the type `M`.
#[derive(Debug)]
pub struct WireCodec<M = Bytes>(PhantomData<M>);

impl<M> Default for WireCodec<M> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<M: WireMessage> Codec for WireCodec<M> {
    type Encode = AnyMessage;
    type Decode = M;
    type Encoder = WireCodec;
    type Decoder = Self;

    fn encoder(&mut self) -> WireCodec {
        WireCodec::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl Encoder for WireCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write_to(out);
        Ok(())
    }
}

impl<M: WireMessage> Decoder for WireCodec<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits tonic's buffer and copies nothing.
        M::read_from(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

#[cold]
pub(crate) fn undecodable_status(error: &prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Declares a module for each service, with a [`Method`] for each rpc.
macro_rules! services {
    ($($service:ident {$(
        $method:ident($request_form:ident $request:ty) -> $response_form:ident $response:ty;
    )*})*) => {$(
        #[allow(non_snake_case)]
        pub mod $service {
            use super::*;

            pub const NAME: &str = concat!("switchboard.v1.", stringify!($service));

            $(pub struct $method;

            impl $crate::rpc::Method for $method {
                const PATH: &'static str =
                    concat!("/switchboard.v1.", stringify!($service), "/", stringify!($method));
                type Request = $request;
                type RequestForm = $crate::rpc::$request_form;
                type Response = $response;
                type ResponseForm = $crate::rpc::$response_form;
            })*
        }
    )*};
}

/// Implements [`WireMessage`] for each type.
macro_rules! wire_messages {
    ($($message:ty,)*) => {$(
        impl $crate::rpc::WireMessage for $message {
            fn write_to(&self, out: &mut tonic::codec::EncodeBuf<'_>) {
                out.reserve(prost::Message::encoded_len(self));
                prost::Message::encode_raw(self, out);
            }

            fn wire_len(&self) -> usize {
                prost::Message::encoded_len(self)
            }

            fn read_from(encoded: bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(encoded).map_err(|it| $crate::rpc::undecodable_status(&it))
            }
        }
    )*};
}

/// Implements [`NodeRequest`] for each field of `ForwardedCall`.
macro_rules! node_requests {
    ($($kind:ident($request:ty) -> $response:ty;)*) => {
        /// The number of fields of `ForwardedCall`.
        pub const NODE_REQUEST_COUNT: usize = [$(stringify!($kind)),*].len();

        $(impl $crate::rpc::NodeRequest for $request {
            type Response = $response;

            fn into_call(self) -> v1::forwarded_call::Call {
                v1::forwarded_call::Call::$kind(self)
            }

            fn unwrap_answer(answer: v1::forwarded_answer::Answer) -> Option<$response> {
                match answer {
                    v1::forwarded_answer::Answer::$kind(response) => Some(response),
                    _ => None,
                }
            }
        })*
    };
}

pub(crate) use {node_requests, services, wire_messages};
