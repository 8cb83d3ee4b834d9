//! Decodes the byte stream of a device, with reads of any size.

use bytes::BytesMut;
use switchboard_api::{
    device::v1::{Ack, ClientFrame, Hello, Ping, Send, client_frame::Frame},
    frame::{self, Decoder, FrameError},
    limits::DEVICE_FRAME_BYTES_MAX,
};

use crate::SeedInput;

/// Returns the seed corpus: streams of valid frames, each prefixed with a byte that sets the read
/// size.
pub fn seeds() -> Vec<SeedInput> {
    let user = bytes::Bytes::from_static(b"alice");
    let hello = Hello { user: user.clone(), device: 1, window: 8, ..Hello::default() };
    let send = Send {
        message_id: vec![7; 16].into(),
        to_user: user,
        body: vec![b'x'; 300].into(),
        ..Send::default()
    };
    let ack = Ack { up_to_seq: 1 << 40, seqs: vec![1, 300, 1 << 50], ..<_>::default() };
    let frames = [Frame::Hello(hello), Frame::Send(send), Frame::Ack(ack)];
    let mut stream = BytesMut::from(&[3][..]);
    for frame in frames {
        encode_frame(&ClientFrame { frame: Some(frame) }, &mut stream);
    }
    let mut ping = BytesMut::from(&[1][..]);
    encode_frame(&ClientFrame { frame: Some(Frame::Ping(Ping { nonce: 300 })) }, &mut ping);
    vec![("frames", stream.to_vec()), ("ping", ping.to_vec())]
}

/// Checks one stream. The first byte of `data` sets how many bytes each read returns.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let Some((read_size, stream)) = data.split_first() else { return };
    let whole = decode_frames(stream, stream.len().max(1));
    let pieces = decode_frames(stream, usize::from(*read_size).max(1));
    assert_eq!(whole, pieces, "the size of reads changes nothing");
    for frame in &whole.0 {
        let mut again = BytesMut::new();
        encode_frame(frame, &mut again);
        let decoded = Decoder::new().next::<ClientFrame>(&mut again).expect("a valid frame");
        assert_eq!(decoded.as_ref(), Some(frame));
        assert!(again.is_empty());
    }
}

/// Decodes all frames up to the end or the first error.
fn decode_frames(stream: &[u8], read_size: usize) -> (Vec<ClientFrame>, Result<(), FrameError>) {
    let decoder = Decoder::new();
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in stream.chunks(read_size) {
        buffer.extend_from_slice(piece);
        loop {
            let missing = decoder.missing(&buffer);
            match decoder.next::<ClientFrame>(&mut buffer) {
                Ok(Some(frame)) => {
                    assert_eq!(missing, Ok(0), "a complete frame has no missing bytes");
                    frames.push(frame);
                }
                Ok(None) => {
                    let missing = missing.expect("an incomplete frame");
                    assert!(missing > 0 && missing <= DEVICE_FRAME_BYTES_MAX + 10);
                    break;
                }
                Err(error) => return (frames, Err(error)),
            }
        }
    }
    let end = decoder.finish(&buffer);
    (frames, end)
}

fn encode_frame(frame: &ClientFrame, out: &mut BytesMut) {
    frame::encode(frame, out).expect("the frame is within the limits");
}
