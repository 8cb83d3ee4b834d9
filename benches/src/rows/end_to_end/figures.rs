//! The loads, layouts and targets of C11, and the entries that are made of their runs.

use anyhow::Result;

use self::Layout::{Dev, FourGateways, GatewayWithChat, Separate};
use self::TimesPeer::{Cpu, CpuAndMedian, Rate, Unset};
use crate::chat_client::MessageLoad;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::server::PeerMessenger as _;
use crate::peers::{PeerOutcome, mqtt::Mosquitto, xmpp::Ejabberd};

/// Messages in flight per device at the highest load.
pub(super) const IN_FLIGHT_MAX: usize = 16;

pub(super) const LOADS: [RowLoad; 4] = [
    RowLoad {
        messages: MessageLoad::PerSecond(200),
        ids: ["light", "light_cpu", "light50", "light99"],
        layouts: &[
            (Dev, Cpu(3.0)),
            (GatewayWithChat, Cpu(4.5)),
            (Separate, Cpu(5.0)),
            (FourGateways, Cpu(7.0)),
        ],
    },
    RowLoad {
        messages: MessageLoad::PerSecond(2_000),
        ids: ["open", "open_cpu", "open50", "open99"],
        layouts: &[
            (Dev, CpuAndMedian(2.3, 3.2)),
            (GatewayWithChat, CpuAndMedian(3.5, 5.0)),
            (Separate, CpuAndMedian(4.0, 8.0)),
            (FourGateways, CpuAndMedian(5.0, 12.0)),
        ],
    },
    RowLoad {
        messages: MessageLoad::InFlight(1),
        ids: ["single", "single_cpu", "single50", "single99"],
        layouts: &[
            (Dev, Rate(1.3)),
            (GatewayWithChat, Rate(1.1)),
            (Separate, Rate(1.0)),
            (FourGateways, Rate(0.8)),
        ],
    },
    RowLoad {
        messages: MessageLoad::InFlight(IN_FLIGHT_MAX),
        ids: ["rate", "cpu", "p50", "p99"],
        layouts: &[
            (Dev, Rate(3.5)),
            (GatewayWithChat, Rate(2.5)),
            (Separate, Rate(2.0)),
            (FourGateways, Rate(1.5)),
        ],
    },
];

/// How Switchboard's servers are divided into processes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Dev,
    GatewayWithChat,
    Separate,
    FourGateways,
}

impl Layout {
    pub(super) fn name(self) -> &'static str {
        match self {
            Dev => "Switchboard: dev",
            GatewayWithChat => "Switchboard: store, gateway with chat",
            Separate => "Switchboard: store, chat, gateway",
            FourGateways => "Switchboard: store, chat, 4 gateways",
        }
    }

    fn id_suffix(self) -> &'static str {
        match self {
            Dev => ".dev",
            GatewayWithChat => ".with_chat",
            Separate => "",
            FourGateways => ".four",
        }
    }
}

/// Targets, as multiples of mosquitto's figures.
#[derive(Clone, Copy)]
pub(super) enum TimesPeer {
    Unset,
    Rate(f64),
    Cpu(f64),
    CpuAndMedian(f64, f64),
}

/// A load, and the layouts that it runs on.
pub(super) struct RowLoad {
    pub(super) messages: MessageLoad,
    /// The names of its figures in ids: rate, CPU, p50 and p99.
    pub(super) ids: [&'static str; 4],
    pub(super) layouts: &'static [(Layout, TimesPeer)],
}

impl RowLoad {
    pub(super) fn is_highest(&self) -> bool {
        matches!(self.messages, MessageLoad::InFlight(IN_FLIGHT_MAX))
    }

    fn build_entries(
        &self,
        id_suffix: &str,
        own: Throughput,
        peer: &PeerOutcome<Throughput>,
        targets: TimesPeer,
    ) -> [ReportEntry; 4] {
        let ids = self.ids.map(|name| format!("C11.{name}{id_suffix}"));
        let compared = |id: &str, name: &str, unit: &str, figure: fn(&Throughput) -> f64| {
            cost(id, format!("{}, {name}", self.messages), figure(&own), unit).peer(peer, figure)
        };
        let mut rate = load(&ids[0], self.messages.to_string(), own).peer_load(peer);
        let mut cpu = compared(&ids[1], "CPU per message", "us", |run| run.cpu_us);
        let mut p50 = compared(&ids[2], "p50", "ms", |run| run.p50_ms);
        match targets {
            Unset => {}
            Rate(times) => rate = rate.target_times_peer(times),
            Cpu(times) => cpu = cpu.target_times_peer(times),
            CpuAndMedian(cpu_times, p50_times) => {
                cpu = cpu.target_times_peer(cpu_times);
                p50 = p50.target_times_peer(p50_times);
            }
        }
        [rate, cpu, p50, compared(&ids[3], "p99", "ms", |run| run.p99_ms)]
    }
}

/// All runs of one load. A peer has the error of its first failed run.
pub(super) struct LoadRuns {
    pub(super) switchboard: Vec<(Layout, Throughput)>,
    /// Messages that Switchboard refused.
    pub(super) refused: u64,
    pub(super) mosquitto: Result<Vec<Throughput>>,
    pub(super) ejabberd: Result<Vec<Throughput>>,
}

impl LoadRuns {
    pub(super) fn new() -> Self {
        let mosquitto = Ok(Vec::new());
        let ejabberd = Ok(Vec::new());
        Self { switchboard: Vec::new(), refused: 0, mosquitto, ejabberd }
    }

    pub(super) fn median(&self, layout: Layout) -> Throughput {
        let runs = self.switchboard.iter().filter(|(of, _)| *of == layout);
        Throughput::median_of(&runs.map(|(_, run)| *run).collect::<Vec<_>>())
    }

    pub(super) fn into_entries(self, load: &RowLoad) -> Vec<ReportEntry> {
        let medians = load.layouts.iter().map(|(layout, _)| self.median(*layout));
        let medians = medians.collect::<Vec<_>>();
        let separate = self.median(Separate);
        let peer = |name, runs: Result<Vec<Throughput>>| {
            PeerOutcome::new(name, runs.map(|runs| Throughput::median_of(&runs)))
        };
        let mosquitto = peer(Mosquitto::NAME, self.mosquitto);
        let mut entries = Vec::new();
        for ((layout, targets), own) in load.layouts.iter().zip(medians) {
            let built = load.build_entries(layout.id_suffix(), own, &mosquitto, *targets);
            entries.extend(built.map(|entry| entry.system(layout.name())));
        }
        if load.is_highest() {
            let ejabberd = peer(Ejabberd::NAME, self.ejabberd);
            let built = load.build_entries(".xmpp", separate, &ejabberd, Unset);
            entries.extend(built.map(|entry| entry.system(Separate.name())));
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn build_entries(mosquitto: Result<Vec<Throughput>>) -> Vec<ReportEntry> {
        let load = &LOADS[3];
        let switchboard = load.layouts.iter().map(|(layout, _)| (*layout, run(2_200.0))).collect();
        let ejabberd = Ok(vec![run(100.0)]);
        LoadRuns { switchboard, refused: 0, mosquitto, ejabberd }.into_entries(load)
    }

    fn run(per_second: f64) -> Throughput {
        Throughput { per_second, cpu_us: 30.0, p50_ms: 1.0, p99_ms: 2.0 }
    }

    fn find<'a>(entries: &'a [ReportEntry], id: &str) -> &'a ReportEntry {
        entries.iter().find(|entry| entry.id == id).expect(id)
    }

    #[test]
    fn each_layout_has_its_own_target_beside_the_median_of_the_peer() {
        let entries = build_entries(Ok(vec![run(5_000.0), run(1_000.0), run(900.0)]));
        let verdicts = ["C11.rate.dev", "C11.rate", "C11.rate.with_chat"]
            .map(|id| find(&entries, id).is_reached);
        assert_eq!(verdicts, [Some(false), Some(true), Some(false)]);
    }

    #[test]
    fn a_peer_that_times_out_costs_only_its_own_cells() {
        let entries = build_entries(Err(anyhow!("no answer in 30s")));
        let rate = find(&entries, "C11.rate");
        assert_eq!((rate.value, rate.peer_value, rate.is_reached), (2_200.0, None, None));
        assert_eq!(rate.peer_error.as_deref(), Some("no answer in 30s"));
        assert_eq!(find(&entries, "C11.rate.xmpp").ratio, Some(22.0));
    }
}
