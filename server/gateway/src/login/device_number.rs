//! Gives a number to a device that logs in without one.

use switchboard_api::{device::v1::Hello, v1::Read};

use crate::{gateway::Gateway, limits::NEW_DEVICE_NUMBERS, tokens::device_in_token};

/// Sets `hello.device` to the number in the token, or to a random one if the token has none.
/// Returns true if the number is random. The caller verifies the token afterwards.
pub(super) fn assign_number(hello: &mut Hello) -> bool {
    let named = device_in_token(&hello.token);
    hello.device = named.unwrap_or_else(|| rand::random_range(NEW_DEVICE_NUMBERS));
    named.is_none()
}

/// True if the store confirms that the user has no device with the number `hello.device`.
pub(super) async fn is_number_free(gateway: &Gateway, hello: &Hello) -> bool {
    let located = gateway.store.client().locate(vec![hello.user.clone()], Read::Lease).await;
    let devices = located.ok().and_then(|it| it.results.into_iter().next()).map(|it| it.devices);
    // Every user has a device, so an empty list means that the look-up has failed.
    devices.is_some_and(|devices| !devices.is_empty() && !devices.contains(&hello.device))
}
