//! Connects the generated code to the module `rpc` of `switchboard-api`.

use std::{collections::BTreeSet, error::Error, fmt::Write as _};

use protox::prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};

/// The first statement of each client method that tonic generates.
const BODY_START: &str = "self.inner\n                .ready()";
/// The end of each client method that tonic generates.
const BODY_END: &str = "(req, path, codec).await";

/// Replaces the body of each client method in `code` by a call of `rpc::client`. The signatures
/// stay as tonic has generated them.
pub fn share_client_calls(code: &str, pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut methods = list_methods(pool);
    let mut pieces = code.split(BODY_START);
    let mut shared = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (body, rest) = piece.split_once(BODY_END).ok_or("a client method has no end")?;
        let found = methods.iter().position(|method| body.contains(&quote_path(method)));
        let method = methods.swap_remove(found.ok_or("a client method has no known path")?);
        shared += &write_client_body(&method);
        shared += rest;
    }
    match methods.first() {
        Some(method) => Err(format!("no client method found for {}", method.full_name()).into()),
        None => Ok(shared),
    }
}

fn write_client_body(method: &MethodDescriptor) -> String {
    let request = match method.is_client_streaming() {
        true => "request.into_streaming_request().map(client::OutgoingRequests::streamed)",
        false => "request.into_request().map(client::OutgoingRequests::single)",
    };
    let call = match method.is_server_streaming() {
        true => "client::open_stream(&mut self.inner, path, request).await",
        false => "client::decode(client::call(&mut self.inner, path, request).await)",
    };
    let statements = [
        "use crate::rpc::client;",
        &format!("let path = {};", quote_path(method)),
        &format!("let request = {request};"),
        call,
    ];
    statements.join("\n            ")
}

/// Returns the module `methods`, which declares the rpcs, their messages, and the requests that
/// nodes forward.
pub fn declare_methods(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut code = "#[cfg(feature = \"grpc\")]\n#[doc(hidden)]\npub mod methods {\n".to_owned();
    code += "    use crate::v1;\n    crate::rpc::services! {\n";
    let form = |is_streamed| if is_streamed { "Streamed" } else { "Single" };
    let mut messages = BTreeSet::new();
    for service in pool.services() {
        writeln!(code, "        {} {{", service.name())?;
        for method in service.methods() {
            let request = name_type(&method.input());
            let response = name_type(&method.output());
            writeln!(
                code,
                "            {}({} {request}) -> {} {response};",
                method.name(),
                form(method.is_client_streaming()),
                form(method.is_server_streaming()),
            )?;
            messages.extend([request, response]);
        }
        code += "        }\n";
    }
    code += "    }\n    crate::rpc::wire_messages! {\n";
    for message in messages {
        writeln!(code, "        {message},")?;
    }
    code += "    }\n    crate::rpc::node_requests! {\n";
    let find = |name| pool.get_message_by_name(name).ok_or(format!("{name} is missing"));
    let answers = find("switchboard.v1.ForwardedAnswer")?;
    for call in
        find("switchboard.v1.ForwardedCall")?.oneofs().flat_map(|it| Vec::from_iter(it.fields()))
    {
        let name = call.name();
        let answer = answers.get_field_by_name(name);
        let answer = answer.ok_or(format!("ForwardedAnswer needs a field `{name}`"))?;
        let [request, response] = [call.kind(), answer.kind()]
            .map(|kind| kind.as_message().map(name_type).ok_or(format!("`{name}` is no message")));
        writeln!(code, "        {}({}) -> {};", to_camel_case(name), request?, response?)?;
    }
    Ok(code + "    }\n}\n")
}

fn list_methods(pool: &DescriptorPool) -> Vec<MethodDescriptor> {
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

fn quote_path(method: &MethodDescriptor) -> String {
    format!("\"/{}/{}\"", method.parent_service().full_name(), method.name())
}

fn name_type(message: &MessageDescriptor) -> String {
    match message.name() {
        name @ crate::HANDWRITTEN => format!("crate::{name}"),
        name => format!("v1::{name}"),
    }
}

fn to_camel_case(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}
