//! Measures the way of messages of 256 bytes through gateway, chat and store, from their sending until
//! the sender has their receipts. The servers are processes of the binary that `BINARY` names.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::deployment::FullDeployment;
use switchboard_benches::run::BenchRun;
use switchboard_benches::workload::body;
use switchboard_device::{Device, DeviceOptions, Event, Outgoing, new_message_id};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Receiver;

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

/// One device sends far more than a person, and must not be throttled.
const NO_RATE_LIMIT: (&str, &str) = ("SWITCHBOARD_SENDS_PER_SECOND", "1000000");

struct Sender {
    device: Device,
    events: Receiver<Event>,
}

impl Sender {
    async fn send_to_bob(&mut self, count: u64) {
        for number in 0..count {
            drop(self.device.send(Outgoing {
                message_id: new_message_id(),
                to_user: "bob".into(),
                to_device: 0,
                ttl_ms: 0,
                body: body(number),
            }));
        }
        let mut receipts = 0;
        while receipts < count {
            if let Event::Receipt { .. } = self.events.recv().await.expect("an event") {
                receipts += 1;
            }
        }
    }
}

/// Connects Alice, and Bob, who acknowledges all that he gets.
fn connect_devices(runtime: &Runtime, deployment: &FullDeployment) -> Sender {
    let _entered = runtime.enter();
    let gateway = deployment.gateway_addresses().expect("a gateway");
    let start = |user: &'static str| {
        Device::start(DeviceOptions::new(user, 1, vec![gateway.parse().expect("an address")]))
    };
    let (bob, mut bobs_events) = start("bob");
    runtime.spawn(async move {
        while bobs_events.recv().await.is_some() {}
        drop(bob);
    });
    let (device, events) = start("alice");
    Sender { device, events }
}

fn bench_messages(criterion: &mut Criterion) {
    let run = BenchRun::new(env!("CARGO_TARGET_TMPDIR").into(), false).expect("a directory");
    let deployment = FullDeployment::start_with_variables(&run, &[NO_RATE_LIMIT]).expect("servers");
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut alice = connect_devices(&runtime, &deployment);
    let mut group = criterion.benchmark_group("messages/sent, delivered, receipt");
    for count in [1, 32] {
        group.throughput(Throughput::Elements(count)).sample_size(20);
        group.bench_function(format!("{count} at once"), |bencher| {
            bencher.iter(|| runtime.block_on(alice.send_to_bob(count)));
        });
    }
    group.finish();
}

criterion_group!(benches, bench_messages);
criterion_main!(benches);
