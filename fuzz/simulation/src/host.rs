//! The simulated machines, and their addresses.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

/// A machine that runs one process. The numbers of each kind begin at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    /// Has the devices and the operator, and injects the faults. No fault hits it.
    Outside,
    /// A store node. The number is its node id.
    Node(u8),
    Chat(u8),
    Gateway(u8),
    /// A customer's program, which uses the SDK.
    App(u8),
    /// Has the clients that record histories, by plain gRPC and the Redis protocol.
    Recorder,
    /// A store node that a story runs for itself. No fault hits it.
    SideNode(u8),
}

impl Host {
    pub(crate) const CHATS: [Self; 2] = [Self::Chat(1), Self::Chat(2)];
    pub(crate) const GATEWAYS: [Self; 2] = [Self::Gateway(1), Self::Gateway(2)];
    pub(crate) const APPS: [Self; 2] = [Self::App(1), Self::App(2)];

    /// The addresses are on loopback, where the servers need no certificates.
    pub(crate) fn ip(self) -> Ipv4Addr {
        let (kind, number) = match self {
            Self::Outside => (0, 1),
            Self::Node(number) => (1, number),
            Self::Chat(number) => (2, number),
            Self::Gateway(number) => (3, number),
            Self::App(number) => (4, number),
            Self::Recorder => (5, 1),
            Self::SideNode(number) => (6, number),
        };
        Ipv4Addr::new(127, 0, kind, number)
    }

    pub(crate) fn address(self, port: Port) -> SocketAddr {
        SocketAddr::from((self.ip(), port as u16))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outside => f.write_str("outside"),
            Self::Node(number) => write!(f, "node-{number}"),
            Self::Chat(number) => write!(f, "chat-{number}"),
            Self::Gateway(number) => write!(f, "gateway-{number}"),
            Self::App(number) => write!(f, "app-{number}"),
            Self::Recorder => f.write_str("recorder"),
            Self::SideNode(number) => write!(f, "side-node-{number}"),
        }
    }
}

/// The ports on which servers listen.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Port {
    Redis = 6379,
    Grpc = 7400,
    Http = 7401,
    Devices = 7410,
}
