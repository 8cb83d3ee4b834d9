//! The network between the hosts: a bridge, with nftables for cuts and a slow wire for delays.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Result, ensure};
use switchboard_harness::ChildProcess;

use super::host::TestHost;
use super::{run_tool, tool_command};
use crate::limits::{POLL_INTERVAL, RECOVERY_TIMEOUT};

/// The packets from the first host to the second one.
pub(crate) type DirectedLink = (TestHost, TestHost);

/// Bytes that wait in the slow wire. It drops further packets.
const WIRE_BUFFER_BYTES: u32 = 128 << 10;

/// The network of a seed.
pub(crate) struct HostNetwork {
    is_dropping: bool,
    /// The host behind the slow wire, and the process that delays its packets.
    slowed: Option<(TestHost, ChildProcess)>,
    /// The end of the slow wire that hosts are connected to.
    _switch: ChildProcess,
}

impl HostNetwork {
    pub(crate) fn create() -> Result<Self> {
        for command in [
            "link set lo up",
            "link add lan up type bridge",
            // Without an address of its own, a bridge changes its address with its ports.
            "link set lan address 02:00:00:00:00:fe",
            &format!("address add {}/24 dev lan", TestHost::Clients.ip()),
            "link add slow up type bridge",
            "tuntap add wire-slow mode tap",
            "tuntap add wire-lan mode tap",
            "link set wire-slow master slow up",
            "link set wire-lan master lan up",
        ] {
            run_tool(&format!("ip {command}"))?;
        }
        for host in TestHost::servers().chain(TestHost::SECOND_CELL) {
            std::fs::write(format!("{host}.net"), "")?;
            run_tool(&format!("unshare --net={host}.net true"))?;
            run_tool(&format!("ip link add {host} type veth peer name eth0 netns ./{host}.net"))?;
            run_tool(&format!("ip link set {host} master lan up"))?;
            let address = format!("address add {}/24 dev eth0", host.ip());
            for command in [&address, "link set eth0 up", "link set lo up"] {
                run_tool(&format!("{} ip {command}", host.command_prefix()))?;
            }
        }
        let switch = start_wire_tool("vde_switch --hub --tap wire-slow --sock wire")?;
        let started = Instant::now();
        while !Path::new("wire/ctl").exists() {
            ensure!(started.elapsed() < RECOVERY_TIMEOUT, "vde_switch did not start");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Self { is_dropping: false, slowed: None, _switch: switch })
    }

    /// Drops this percentage of the packets on each link. The bridge drops them, so the sender gets
    /// no error, and all links change at the same moment.
    pub(crate) fn drop_packets(&mut self, links: &[DirectedLink], percent: u32) -> Result<()> {
        let links = links.iter().map(|(from, to)| format!("{} . {}", from.ip(), to.ip()));
        let links = links.collect::<Vec<_>>().join(", ");
        let highest = percent.saturating_sub(1);
        let rule = format!("ip saddr . ip daddr {{ {links} }} numgen random mod 100 <= {highest}");
        // Packets for the clients pass the first hook, and packets for other hosts the second.
        let chains = ["input", "postrouting"].map(|hook| {
            format!(
                "add chain bridge faults at_{hook} {{ type filter hook {hook} priority 0 ; }} ; \
                 add rule bridge faults at_{hook} {rule} drop"
            )
        });
        run_tool(&format!("nft add table bridge faults ; {}", chains.join(" ; ")))?;
        self.is_dropping = true;
        Ok(())
    }

    /// Connects a host through a wire with this delay and bandwidth in each direction.
    pub(crate) fn slow_down(&mut self, host: TestHost, delay_ms: u32, mbit: u32) -> Result<()> {
        let jitter_ms = delay_ms / 5;
        let bytes_per_second = mbit * 125_000;
        let filter = start_wire_tool(&format!(
            "wirefilter -v wire:tap://wire-lan -d {delay_ms}+{jitter_ms} -b {bytes_per_second} \
             -c {WIRE_BUFFER_BYTES}"
        ))?;
        run_tool(&format!("ip link set {host} master slow"))?;
        self.slowed = Some((host, filter));
        Ok(())
    }

    /// Ends all faults of the network.
    pub(crate) fn heal(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_dropping) {
            run_tool("nft delete table bridge faults")?;
        }
        if let Some((host, mut filter)) = self.slowed.take() {
            run_tool(&format!("ip link set {host} master lan"))?;
            ensure!(filter.is_running(), "wirefilter has exited, so the link was cut, not slow");
        }
        Ok(())
    }
}

/// Starts a program of VDE. These programs exit when their input ends.
fn start_wire_tool(line: &str) -> Result<ChildProcess> {
    let mut command = tool_command(line);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(ChildProcess::spawn(&mut command)?)
}
