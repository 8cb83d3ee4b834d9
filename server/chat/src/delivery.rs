//! Pushes stored messages to the gateways that the recipients are connected to.
//!
//! A push saves the gateway a fetch from the mailbox. If the queue of a gateway is full, the push
//! is dropped. The message is not lost: the gateway finds it in the mailbox by reconciliation.
//!
//! Each gateway incarnation has a [`PushSender`] with a bounded queue and a long-lived stream. The
//! sender is created when the store reports the incarnation as live. If a push arrives before this
//! report, the sender is created at once, and waits a few seconds for the report.

mod push;
mod push_queue;
mod push_sender;

use std::{sync::Arc, time::Duration};

use foldhash::HashMap;
use parking_lot::RwLock;
use switchboard_api::NO_ADDRESS;
use switchboard_api::v1::{ConnectionRef, GatewayInfo, RelayedItem};
use switchboard_process::{event_loops, tasks::BackgroundTasks};
use switchboard_transport::{Credentials, InProcessNetwork};
use tokio::{sync::watch, time::timeout};

pub(crate) use self::push::StoredItem;
use self::{
    push::{ItemsByGateway, TargetGateway, add_pushes},
    push_sender::{PushMetrics, PushSender},
};

/// Maximum number of gateway incarnations for which pushes are queued.
const GATEWAYS_MAX: usize = 8_192;

/// If a push is for an unknown gateway, it waits this long for the store to list the gateway.
const GATEWAY_REPORT_WAIT_MAX: Duration = Duration::from_secs(5);

type GatewayWatch = watch::Receiver<Arc<Vec<GatewayInfo>>>;

/// Passes each push to the sender of its gateway.
pub(crate) struct PushDispatcher {
    /// The map is read for each batch, and changed only when a gateway starts or ends.
    senders: RwLock<HashMap<TargetGateway, Arc<PushSender>>>,
    gateways: GatewayWatch,
    credentials: Credentials,
    local: InProcessNetwork,
    metrics: Arc<PushMetrics>,
    tasks: BackgroundTasks,
}

impl PushDispatcher {
    /// Starts a dispatcher that runs until `tasks` are stopped.
    pub(crate) fn start(
        gateways: GatewayWatch,
        credentials: Credentials,
        local: InProcessNetwork,
        tasks: BackgroundTasks,
    ) -> Arc<Self> {
        let dispatcher = Arc::new(Self {
            senders: RwLock::new(HashMap::default()),
            gateways,
            credentials,
            local,
            metrics: Arc::new(PushMetrics::new()),
            tasks,
        });
        dispatcher.tasks.start("gateways", dispatcher.clone(), Self::watch_gateways);
        dispatcher
    }

    /// The number of this cell's gateways to which a stream is open. Gateways of other cells are
    /// not counted, because they open no stream to this chat.
    pub(crate) fn open_streams(&self) -> usize {
        let live = self.gateways.borrow().clone();
        let senders = self.senders.read();
        let own = live.iter().filter(|gateway| gateway.cell.is_empty());
        own.filter(|it| senders.get(&incarnation_of(it)).is_some_and(|it| it.is_open())).count()
    }

    /// Queues a push for each session in the results of an enqueue. Never blocks.
    pub(crate) fn push_all<'a>(self: &Arc<Self>, stored: impl Iterator<Item = StoredItem<'a>>) {
        let mut by_gateway = ItemsByGateway::new(stored.size_hint().0);
        stored.for_each(|stored| add_pushes(&mut by_gateway, stored));
        for (gateway, pushes) in by_gateway.lists {
            match self.sender(gateway) {
                Some(sender) => sender.push_all(pushes),
                None if self.needs_no_pushes(gateway) => {}
                None => self.metrics.dropped.increment(pushes.len() as u64),
            }
        }
    }

    /// Queues direct receipts and their answers for the gateways of their connections. An item may be
    /// lost. Never blocks.
    pub(crate) fn relay_all(self: &Arc<Self>, items: Vec<RelayedItem>) {
        let mut by_gateway = ItemsByGateway::new(items.len());
        for item in items {
            if let Some(ConnectionRef { gateway_id, incarnation, .. }) = item.to {
                by_gateway.list_of(TargetGateway { gateway_id, incarnation }).push(item);
            }
        }
        for (gateway, items) in by_gateway.lists {
            if let Some(sender) = self.sender(gateway) {
                sender.relay_all(items);
            }
        }
    }

    fn sender(self: &Arc<Self>, gateway: TargetGateway) -> Option<Arc<PushSender>> {
        let known = self.senders.read().get(&gateway).cloned();
        known.or_else(|| self.find_or_create_sender(gateway))
    }

    fn needs_no_pushes(&self, gateway: TargetGateway) -> bool {
        find_gateway(&self.gateways.borrow(), gateway).is_some_and(|it| it.address == NO_ADDRESS)
    }

    /// Creates a sender for each gateway that the store reports as live.
    async fn watch_gateways(self: Arc<Self>) {
        let mut gateways = self.gateways.clone();
        loop {
            let live = gateways.borrow_and_update().clone();
            for gateway in live.iter() {
                self.find_or_create_sender(incarnation_of(gateway));
            }
            if gateways.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the sender for a gateway incarnation, and creates it if necessary. Returns `None` if
    /// it needs no pushes, if there are too many gateways, or if the process is shutting down.
    fn find_or_create_sender(self: &Arc<Self>, gateway: TargetGateway) -> Option<Arc<PushSender>> {
        if self.needs_no_pushes(gateway) {
            return None;
        }
        let mut senders = self.senders.write();
        if let Some(sender) = senders.get(&gateway) {
            return Some(sender.clone());
        }
        if senders.len() >= GATEWAYS_MAX || self.tasks.stop_token().is_cancelled() {
            return None;
        }
        let sender = Arc::new(PushSender::new(self.metrics.clone()));
        senders.insert(gateway, sender.clone());
        drop(senders);
        let event_loop = event_loops::pick();
        let _entered = event_loop.enter();
        self.tasks.graceful().start_recovering(
            "push_stream",
            (self.clone(), sender.clone()),
            move |(this, sender)| {
                Box::pin(async move {
                    let stop = this.tasks.stop_token();
                    stop.run_until_cancelled(this.run_sender(gateway, sender)).await;
                    sender.close();
                    this.senders.write().remove(&gateway);
                })
            },
            |(_, sender)| sender.end_stream(),
        );
        Some(sender)
    }

    /// Keeps the stream to a gateway open until its incarnation ends.
    async fn run_sender(&self, gateway: TargetGateway, sender: &PushSender) {
        let mut gateways = self.gateways.clone();
        let shown = gateways.wait_for(|live| find_gateway(live, gateway).is_some());
        let address = match timeout(GATEWAY_REPORT_WAIT_MAX, shown).await {
            Ok(Ok(live)) => match find_gateway(&live, gateway) {
                Some(info) if info.address != NO_ADDRESS => info.address.clone(),
                _ => return,
            },
            Ok(Err(_)) | Err(_) => return,
        };
        tokio::select! {
            () = sender.maintain_stream(&address, &self.credentials, &self.local) => {}
            _ = gateways.wait_for(|live| find_gateway(live, gateway).is_none()) => {}
        }
    }
}

fn incarnation_of(gateway: &GatewayInfo) -> TargetGateway {
    TargetGateway { gateway_id: gateway.gateway_id, incarnation: gateway.incarnation }
}

fn find_gateway(live: &[GatewayInfo], gateway: TargetGateway) -> Option<&GatewayInfo> {
    live.iter().find(|info| incarnation_of(info) == gateway)
}
