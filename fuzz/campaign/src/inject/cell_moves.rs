//! Moves shards to a second cell and back, while processes of both cells are killed.

use std::io::Write as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use switchboard_api::shard_of;
use switchboard_harness::ChildProcess;

use super::{ServerFaultInjector, choose};
use crate::clients::{USERS_PER_GROUP, user_name};
use crate::limits::{ABORTED_MOVE_ONE_IN, HISTORY_LENGTH};
use crate::testbed::{TestCell, TestHost};

const COMMAND_LOG: &str = "cell-move";
/// The last words of the lines in that log.
const STEPS: [&str; 3] = ["beginning", "copying", "ending"];
/// Lets kills reach the last steps also if moves become slower.
const KILL_SPAN_GROWTH: f64 = 1.03;

impl ServerFaultInjector<'_> {
    pub(super) fn move_between_cells(&mut self) -> Result<String> {
        if self.servers.hosts_of(TestCell::Second).is_empty() {
            self.add_second_cell()?;
        }
        let shards = self.choose_half_of_shards();
        // The first move shows over which time the kills have to be spread.
        let began = Instant::now();
        self.run_command(&move_command(shards[0], TestCell::Second))?;
        let mut usual = began.elapsed();
        for shard in &shards[1..] {
            self.move_with_kill(*shard, TestCell::Second, &mut usual)?;
        }
        self.wait_until_second_cell_owns(&shards)?;
        std::thread::sleep(HISTORY_LENGTH);
        for cell in TestCell::BOTH {
            self.operator.check_replicas(cell, self.journal, false)?;
        }
        for shard in &shards {
            self.move_with_kill(*shard, TestCell::First, &mut usual)?;
        }
        self.wait_until_second_cell_owns(&[])?;
        Ok(format!("{} shards move to a second cell and back, under SIGKILL", shards.len()))
    }

    fn add_second_cell(&mut self) -> Result<()> {
        let [store, .., chat, gateway] = TestHost::SECOND_CELL;
        self.servers.create_cluster(TestCell::Second, self.operator.shards())?;
        let first = cell_settings(TestCell::First, &TestHost::GATEWAYS);
        self.run_command(&format!("cell init {first}"))?;
        let second = cell_settings(TestCell::Second, &[gateway]);
        self.run_command(&format!("cell add {second} --cell-store {}", store.address()))?;
        self.servers.add(chat)?;
        self.servers.add(gateway)?;
        self.wait_until_ready()
    }

    /// Among them are the shards of a user who encrypts and of one who does not.
    fn choose_half_of_shards(&mut self) -> Vec<u32> {
        let count = self.operator.shards();
        let used = [0, USERS_PER_GROUP].map(|user| shard_of(user_name(user).as_bytes(), count));
        let mut shards: Vec<u32> = (0..count).collect();
        shards.shuffle(self.random);
        shards.sort_by_key(|shard| !used.contains(shard));
        shards.truncate(count as usize / 2);
        shards.shuffle(self.random);
        shards
    }

    /// Kills servers and the operator's command at a random moment, and then repeats the command.
    /// Adapts `usual` to the time that a move takes.
    fn move_with_kill(&mut self, shard: u32, to: TestCell, usual: &mut Duration) -> Result<()> {
        let arguments = move_command(shard, to);
        let victims = self.choose_victims();
        let asked = self.servers.stores_of(choose(&TestCell::BOTH, self.random))[0].address();
        let mut command = self.servers.command(&format!("{arguments} --store {asked}"));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut log = self.servers.logs.open(COMMAND_LOG)?;
        writeln!(log, "{arguments}: beginning")?;
        let began = Instant::now();
        let mut moving = ChildProcess::spawn(command.stderr(log))?;
        let exit = moving.wait(usual.mul_f64(self.random.random()))?;
        let is_done = exit.is_some_and(|status| status.success());
        *usual = if is_done { began.elapsed() } else { usual.mul_f64(KILL_SPAN_GROWTH) };
        let shown = self.servers.logs.last_lines(COMMAND_LOG);
        let step = STEPS.into_iter().find(|step| shown.ends_with(step)).unwrap_or("failing");
        let step = if is_done { "just done" } else { step };
        victims.iter().try_for_each(|host| self.servers.kill(*host))?;
        moving.kill()?;
        self.journal.count(&format!("kills while a move between cells is {step}"), 1);
        victims.iter().try_for_each(|host| self.servers.start(*host))?;
        if self.random.random_ratio(1, ABORTED_MOVE_ONE_IN) {
            // It is refused if the move is decided.
            let abort = self.servers.run_on_cluster(&format!("cell move --shard {shard} --abort"));
            self.journal.count("accepted aborts of moves between cells", abort.is_ok().into());
        }
        self.operator.repeat(&format!("run `{arguments}`"), async |_| {
            self.servers.run_on_cluster(&arguments)
        })?;
        self.wait_until_ready()
    }

    /// Any server, or a store of each cell, or all stores of one cell.
    fn choose_victims(&mut self) -> Vec<TestHost> {
        let Self { servers, random, .. } = self;
        let cell = choose(&TestCell::BOTH, random);
        match random.random_range(0..4) {
            0 => vec![choose(&servers.hosts_of(cell), random)],
            1 => servers.stores_of(cell),
            _ => TestCell::BOTH.map(|cell| choose(&servers.stores_of(cell), random)).into(),
        }
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        self.operator.repeat("see all servers ready", async |_| self.servers.check_readiness())?
    }

    /// Each cell has to route exactly the other's shards away.
    fn wait_until_second_cell_owns(&self, shards: &[u32]) -> Result<()> {
        let (second, first): (Vec<u32>, Vec<u32>) =
            (0..self.operator.shards()).partition(|shard| shards.contains(shard));
        self.operator.repeat("see both cells agree on the owners", async |_| {
            for (cell, expected) in [(TestCell::First, &second), (TestCell::Second, &first)] {
                let others = self.operator.client_of(cell)?.shard_map().await?.other_cells;
                let foreign: Vec<u32> = others.into_iter().flat_map(|it| it.shards).collect();
                ensure!(foreign == *expected, "cell {} routes {foreign:?} away", cell.name());
            }
            Ok(())
        })
    }
}

fn move_command(shard: u32, to: TestCell) -> String {
    format!("cell move --shard {shard} --to {}", to.name())
}

fn cell_settings(cell: TestCell, gateways: &[TestHost]) -> String {
    let listeners = gateways.iter().flat_map(|host| host.device_listeners());
    let urls = listeners.map(|(scheme, address)| format!("--device-url {scheme}://{address}"));
    format!("--name {} {}", cell.name(), urls.collect::<Vec<_>>().join(" "))
}
