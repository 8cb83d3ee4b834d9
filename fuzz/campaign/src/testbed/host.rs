//! The hosts of the testbed and their addresses.

use std::fmt;
use std::net::Ipv4Addr;

pub(super) const REPLICAS: usize = 3;

/// A cluster with its chat processes and gateways. Only moves between cells start the second one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TestCell {
    First,
    Second,
}

impl TestCell {
    pub(crate) const BOTH: [Self; 2] = [Self::First, Self::Second];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Second => "second",
        }
    }

    /// The stores with which the cluster is created.
    pub(crate) fn first_stores(self) -> [TestHost; REPLICAS] {
        std::array::from_fn(|index| match self {
            Self::First => TestHost::STORES[index],
            Self::Second => TestHost::SECOND_CELL[index],
        })
    }
}

/// A network namespace with at most one server. The numbers count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TestHost {
    Store(u8),
    Chat(u8),
    Gateway(u8),
    /// The namespace of the seed's own process, with all clients and the bridge.
    Clients,
}

impl TestHost {
    /// Three of these hosts run a node. The others are for nodes that join.
    pub(crate) const STORES: [Self; 5] =
        [Self::Store(1), Self::Store(2), Self::Store(3), Self::Store(4), Self::Store(5)];
    pub(crate) const CHATS: [Self; 2] = [Self::Chat(1), Self::Chat(2)];
    pub(crate) const GATEWAYS: [Self; 2] = [Self::Gateway(1), Self::Gateway(2)];
    pub(crate) const SECOND_CELL: [Self; 5] =
        [Self::Store(6), Self::Store(7), Self::Store(8), Self::Chat(3), Self::Gateway(3)];

    /// All hosts that can run a server of the first cell.
    pub(crate) fn servers() -> impl Iterator<Item = Self> {
        Self::STORES.into_iter().chain(Self::CHATS).chain(Self::GATEWAYS)
    }

    pub(super) fn cell(self) -> TestCell {
        if Self::SECOND_CELL.contains(&self) { TestCell::Second } else { TestCell::First }
    }

    pub(crate) fn is_store(self) -> bool {
        matches!(self, Self::Store(_))
    }

    pub(crate) fn ip(self) -> Ipv4Addr {
        let last = match self {
            Self::Store(number) => number,
            Self::Chat(number) => 10 + number,
            Self::Gateway(number) => 20 + number,
            Self::Clients => 254,
        };
        Ipv4Addr::new(10, 77, 0, last)
    }

    /// The address of the gRPC server.
    pub(crate) fn address(self) -> String {
        format!("{}:7400", self.ip())
    }

    /// Where a store speaks the Redis protocol.
    pub(crate) fn redis_address(self) -> String {
        format!("{}:6379", self.ip())
    }

    /// Where the back end receives the events of the chat processes.
    pub(crate) fn webhook_address() -> String {
        format!("{}:8080", Self::Clients.ip())
    }

    /// The listeners of a gateway for devices: the name of each transport, and its address.
    pub(crate) fn device_listeners(self) -> [(&'static str, String); 4] {
        let ports = [("tcp", 7410), ("tls", 7411), ("ws", 7412), ("quic", 7413)];
        ports.map(|(transport, port)| (transport, format!("{}:{port}", self.ip())))
    }

    /// The words before a command that runs on the host of a server.
    pub(super) fn command_prefix(self) -> String {
        format!("nsenter --net={self}.net env")
    }
}

impl fmt::Display for TestHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(number) => write!(f, "store-{number}"),
            Self::Chat(number) => write!(f, "chat-{number}"),
            Self::Gateway(number) => write!(f, "gateway-{number}"),
            Self::Clients => f.write_str("clients"),
        }
    }
}
