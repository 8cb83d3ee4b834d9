//! HAProxy in front of the gRPC ports, with the settings that `cluster prepare` writes.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchboard_harness::ChildProcess;
use tonic::transport::{Channel, Endpoint};

use super::host::TestHost;
use super::logs::ServerLogs;
use super::tool_command;

const CONFIG_FILE: &str = "grpc-balancer.cfg";
const CONTROL_SOCKET: &str = "grpc-balancer.sock";
/// The pings of `docs/examples/gateway.py`, which notice a frozen node.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

const CONFIG: &str = r#"global
  nbthread 1
  log stderr format iso daemon notice
  stats socket unix@CONTROL_SOCKET level admin
defaults
  log global
  mode tcp
  balance leastconn
  retries 3
  option redispatch 1
  timeout connect 2s
  timeout check 2s
  timeout client 24d
  timeout server 24d
  option tcpka
backend checks
  option tcp-check
  tcp-check connect default
  tcp-check send "AUTH API_KEY\r\n"
  tcp-check expect string +OK
  tcp-check send "PING\r\n"
  tcp-check expect string +PONG
  tcp-check send "QUIT\r\n"
  tcp-check expect string +OK
  default-server check inter 1s fastinter 250ms fall 2 rise 2
"#;

/// Listens at the gRPC address of [`TestHost::Clients`], and knows every host that may run a store.
pub(crate) struct GrpcBalancer {
    _process: ChildProcess,
}

impl GrpcBalancer {
    pub(crate) fn start(api_key: &str, logs: &ServerLogs) -> Result<Self> {
        let mut config = CONFIG.replace("CONTROL_SOCKET", CONTROL_SOCKET);
        config = config.replace("API_KEY", api_key);
        for host in TestHost::STORES {
            config += &format!("  server {host} {}\n", host.redis_address());
        }
        config += &format!("listen grpc\n  bind {}\n", TestHost::Clients.address());
        config += "  default-server on-marked-down shutdown-sessions\n";
        for host in TestHost::STORES {
            config += &format!("  server {host} {} track checks/{host}\n", host.address());
        }
        std::fs::write(CONFIG_FILE, config)?;
        let mut command = tool_command(&format!("haproxy -db -f {CONFIG_FILE}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(logs.open("balancer")?);
        Ok(Self { _process: ChildProcess::spawn(&mut command)? })
    }

    /// Opens a connection of its own to the balancer. Must be called within a runtime.
    pub(crate) fn open_channel() -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", TestHost::Clients.address()))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_lazy())
    }

    /// Sends all clients to one store, until [`Self::use_all_stores`]. Fails while that store does
    /// not pass its check.
    pub(crate) fn use_only(&self, store: TestHost) -> Result<()> {
        let status = self.read_statistic(store, "status")?;
        ensure!(status == "UP", "{store} is {status} at the balancer");
        for other in TestHost::STORES.into_iter().filter(|host| *host != store) {
            self.run_command(&format!("set weight grpc/{other} 0"))?;
            self.run_command(&format!("shutdown sessions server grpc/{other}"))?;
        }
        Ok(())
    }

    /// Open connections stay where they are.
    pub(crate) fn use_all_stores(&self) -> Result<()> {
        for host in TestHost::STORES {
            self.run_command(&format!("set weight grpc/{host} 1"))?;
        }
        Ok(())
    }

    pub(crate) fn count_connections(&self, store: TestHost) -> Result<u32> {
        Ok(self.read_statistic(store, "scur")?.parse()?)
    }

    fn read_statistic(&self, store: TestHost, column: &str) -> Result<String> {
        let table = self.run_command("show stat")?;
        let head = table.lines().next().unwrap_or_default();
        let row = table.lines().find(|row| row.starts_with(&format!("grpc,{store},")));
        let mut cells = head.split(',').zip(row.unwrap_or_default().split(','));
        let cell = cells.find(|(name, _)| *name == column);
        let (_, value) = cell.with_context(|| format!("HAProxy has no {column} for {store}"))?;
        Ok(value.to_owned())
    }

    fn run_command(&self, command: &str) -> Result<String> {
        let mut socket = UnixStream::connect(CONTROL_SOCKET)?;
        socket.write_all(format!("{command}\n").as_bytes())?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        Ok(answer)
    }
}
