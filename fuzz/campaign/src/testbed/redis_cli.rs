//! An application's way to the Redis ports: `redis-cli`, and HAProxy with the check from the manual.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result};
use switchboard_harness::ChildProcess;

use super::host::TestHost;
use super::tool_command;

const HAPROXY_CONFIG: &str = "defaults
  mode tcp
  timeout connect 1s
  timeout check 1s
  timeout client 1h
  timeout server 1h
listen sessions
  bind :6379
  option tcp-check
  tcp-check send \"AUTH API_KEY\\r\\n\"
  tcp-check expect string +OK
  tcp-check send PING\\r\\n
  tcp-check expect string +PONG
  default-server check inter 500ms fall 2 rise 2
";

/// Starts HAProxy at the Redis address of [`TestHost::Clients`]. New connections go to `first` while
/// that node passes the check.
pub(crate) fn start_load_balancer(
    stores: &[TestHost],
    first: TestHost,
    api_key: &str,
) -> Result<ChildProcess> {
    let describe = |host: &TestHost| {
        let backup = if *host == first { "" } else { "backup" };
        format!("  server {host} {} {backup}\n", host.redis_address())
    };
    let servers: String = stores.iter().map(describe).collect();
    std::fs::write("haproxy.cfg", HAPROXY_CONFIG.replace("API_KEY", api_key) + &servers)?;
    let mut command = tool_command("haproxy -db -q -f haproxy.cfg");
    Ok(ChildProcess::spawn(command.stdin(Stdio::null()).stderr(Stdio::null()))?)
}

/// A client that keeps its connection for as long as the server does, and has no timeout of its own.
pub(crate) struct RedisCli {
    process: Child,
    replies: Receiver<String>,
}

impl RedisCli {
    pub(crate) fn start(host: TestHost, api_key: &str) -> Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        let process = Command::new("redis-cli")
            .args(["--csv", "-h", &host.ip().to_string()])
            .env("REDISCLI_AUTH", api_key)
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        let (sender, replies) = channel();
        let mut lines = BufReader::new(reader).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Ok(Self { process, replies })
    }

    /// Returns whether the reply is the text `expected`, or `None` if there is none in time.
    pub(crate) fn call(
        &mut self,
        command: &str,
        expected: &str,
        wait_max: Duration,
    ) -> Result<Option<bool>> {
        // A failed connection is reported in a line of its own.
        while self.replies.try_recv().is_ok() {}
        writeln!(self.process.stdin.as_mut().context("redis-cli has no input")?, "{command}")?;
        let reply = self.replies.recv_timeout(wait_max).ok();
        Ok(reply.map(|reply| reply.trim_matches('"') == expected))
    }
}

impl Drop for RedisCli {
    fn drop(&mut self) {
        // This fails only if the process has exited already.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
