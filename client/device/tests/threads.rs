//! Public types stay `Send` and `Sync`. A private field could change that unnoticed.

use switchboard_device::{Device, Outgoing};

fn assert_send(_: impl Send) {}

#[test]
fn a_device_can_send_from_another_thread() {
    // It is enough that this compiles.
    let _ = |device: &Device, outgoing: Outgoing| assert_send(device.send(outgoing));
    let _ = |device: &Device, outgoing: Outgoing| assert_send(device.send_and_copy(outgoing));
}
