//! The calls that need no connection.

use switchboard_engine::{Directory, DirectoryError};

use crate::{
    output::PipeOutput,
    protocol::{
        command::{DirectoryCall, PipeMessage},
        event::{PipeCaller, PipeEvent, to_unix_ms},
    },
};

/// Makes a call, and writes its one answer.
pub(crate) async fn answer(
    directory: &Directory,
    request: u64,
    call: DirectoryCall,
    output: &PipeOutput,
) {
    if let Err(error) = try_answer(directory, request, call, output).await {
        output.push(&PipeEvent::failure(PipeCaller::Request(request), None, error.into()));
    }
}

async fn try_answer(
    directory: &Directory,
    request: u64,
    call: DirectoryCall,
    output: &PipeOutput,
) -> Result<(), DirectoryError> {
    match call {
        DirectoryCall::Send { from, message } => {
            let PipeMessage { id, to, body, ttl } = message;
            let caller = PipeCaller::Request(request);
            let answer = match directory.send_with_ttl(from, id.number, to, body, ttl).await {
                Ok(outcome) => PipeEvent::sent(caller, &id.text, outcome),
                Err(error) => PipeEvent::failure(caller, Some(&id.text), error.into()),
            };
            output.push(&answer);
        }
        DirectoryCall::Locate { user } => {
            let sessions = directory.locate(user).await?;
            let sessions = sessions.iter().map(Into::into).collect();
            output.push(&PipeEvent::Located { request, sessions });
        }
        DirectoryCall::Devices { user } => {
            let devices = directory.devices(user).await?.iter().map(Into::into).collect();
            output.push(&PipeEvent::Devices { request, devices });
        }
        DirectoryCall::Revoke { devices } => {
            let revoked_at_ms = to_unix_ms(directory.revoke(devices).await?);
            output.push(&PipeEvent::Revoked { request, revoked_at_ms });
        }
        DirectoryCall::RemoveDevice { device } => {
            directory.remove_device(device).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::Erase { user } => {
            directory.erase(user).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::SetPolicy { user, policy } => {
            directory.set_policy(user, policy).await?;
            output.push(&PipeEvent::Done { request });
        }
        DirectoryCall::SetSenderRule { user, sender, rule } => {
            directory.set_sender_rule(user, sender, rule).await?;
            output.push(&PipeEvent::Done { request });
        }
    }
    Ok(())
}
