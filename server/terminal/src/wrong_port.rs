//! Says what listens at an address at which no gateway has answered.

use futures::future::join_all;
use switchboard_device::GatewayAddress;
use switchboard_process::port_probe::PortProtocol;

/// Explains the first of `gateways` whose port speaks another protocol than its address says.
pub async fn find_wrong_port(gateways: &[GatewayAddress]) -> Option<String> {
    join_all(gateways.iter().map(explain_port)).await.into_iter().flatten().next()
}

async fn explain_port(gateway: &GatewayAddress) -> Option<String> {
    let (address, expected) = match gateway {
        GatewayAddress::Tcp(address) => (address.as_str(), PortProtocol::DeviceFrames),
        GatewayAddress::Tls(address) => (address.as_str(), PortProtocol::Tls),
        GatewayAddress::WebSocket(url) => {
            let address = url.split('/').nth(2)?;
            (address, if gateway.is_secure() { PortProtocol::Tls } else { PortProtocol::Http })
        }
        // The probe uses TCP.
        GatewayAddress::Quic(_) => return None,
    };
    let found = PortProtocol::detect(address).await?;
    let advice = match found {
        _ if found == expected => return None,
        PortProtocol::DeviceFrames => format!("write tcp://{address}"),
        PortProtocol::Tls => format!("write tls://{address} or wss://{address}"),
        PortProtocol::Http => format!(
            "write ws://{address} if that is the gateway's `listen_ws`, or else give its `listen_tcp`"
        ),
        _ => "give the gateway's `listen_tcp`, whose port is 7410 by default".to_owned(),
    };
    Some(format!("no gateway answers at {gateway}: that port speaks {found}; {advice}"))
}
