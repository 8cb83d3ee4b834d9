//! Checks the arguments of calls, so that all stores refuse the same ones with the same errors.

use std::time::SystemTime;

use bytes::Bytes;

use super::{SYSTEM_USER, error::DirectoryError};
use crate::{
    command::{ALL_DEVICES, DeviceId, is_valid_user},
    limits::{BODY_BYTES_MAX, CLOCK_SKEW_MS_MAX, PUSH_TOKEN_BYTES_MAX, TOKEN_LIFE_MAX_MS},
};

/// Accepts a user who can have a mailbox.
pub(super) fn check_user(user: &[u8]) -> Result<(), DirectoryError> {
    if user == SYSTEM_USER.as_bytes() {
        return Err(DirectoryError::ReservedUser);
    }
    check_name(user)
}

fn check_name(user: &[u8]) -> Result<(), DirectoryError> {
    if is_valid_user(user) {
        Ok(())
    } else {
        Err(DirectoryError::InvalidUser { bytes: user.len() })
    }
}

pub(super) fn copy_user(user: &[u8]) -> Result<Bytes, DirectoryError> {
    check_user(user)?;
    Ok(Bytes::copy_from_slice(user))
}

pub(super) fn check_sender(device: &DeviceId) -> Result<(), DirectoryError> {
    check_name(&device.user)?;
    if device.device == ALL_DEVICES {
        return Err(DirectoryError::InvalidDevice { device: device.clone() });
    }
    Ok(())
}

/// Accepts a device that can have a mailbox.
pub(super) fn check_device(device: DeviceId) -> Result<DeviceId, DirectoryError> {
    check_user(&device.user)?;
    check_sender(&device)?;
    Ok(device)
}

pub(super) fn copy_body(body: &[u8]) -> Result<Bytes, DirectoryError> {
    if body.len() > BODY_BYTES_MAX {
        return Err(DirectoryError::BodyTooLarge { bytes: body.len() });
    }
    Ok(Bytes::copy_from_slice(body))
}

/// In a claim, an empty token would keep the stored one, and [`crate::command::NO_PUSH_TOKEN`] removes it.
pub(super) fn convert_push_token(token: &str) -> Result<&str, DirectoryError> {
    if token.len() > PUSH_TOKEN_BYTES_MAX || token.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(DirectoryError::InvalidPushToken { bytes: token.len() });
    }
    Ok(if token.is_empty() { "\0" } else { token })
}

/// The store forgets an erased user after [`TOKEN_LIFE_MAX_MS`], so an older login would work again. A
/// login from the future would outlive each revocation.
pub(super) fn convert_login_time(
    issued_at: SystemTime,
    now_ms: u64,
) -> Result<u64, DirectoryError> {
    let since_epoch = issued_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let issued_at_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
    // In a claim, 0 would turn the check of revocations off.
    let oldest_ms = now_ms.saturating_sub(TOKEN_LIFE_MAX_MS).max(1);
    let newest_ms = now_ms.saturating_add(CLOCK_SKEW_MS_MAX);
    if !(oldest_ms..=newest_ms).contains(&issued_at_ms) {
        return Err(DirectoryError::InvalidLoginTime { issued_at_ms, now_ms });
    }
    Ok(issued_at_ms)
}
