//! The names of gateways. A session has only the id, whose name never changes.

use std::{collections::HashMap, sync::Arc};

use switchboard_api::v1::register_request::Kind;
use switchboard_engine::DirectoryError;

use super::connector::StoreConnector;

#[derive(Default)]
pub(super) struct GatewayNames {
    /// The lock is held for one look-up, or to add a list.
    by_id: parking_lot::Mutex<HashMap<u32, Arc<str>>>,
    /// Held while the store is asked, so that the callers who miss the same name share one call.
    listing: tokio::sync::Mutex<()>,
}

impl GatewayNames {
    /// Returns the id as text if the cluster knows no such gateway, as for one of another cell.
    pub(super) async fn find(
        &self,
        store: &StoreConnector,
        gateway_id: u32,
    ) -> Result<Arc<str>, DirectoryError> {
        let find_known = || self.by_id.lock().get(&gateway_id).cloned();
        if let Some(name) = find_known() {
            return Ok(name);
        }
        let _listing = self.listing.lock().await;
        if let Some(name) = find_known() {
            return Ok(name);
        }
        let gateways = store.repeat(|| store.client.list_gateways(Kind::Gateway, true)).await?;
        let mut by_id = self.by_id.lock();
        by_id.extend(gateways.into_iter().map(|it| (it.gateway_id, it.name.into())));
        Ok(by_id.entry(gateway_id).or_insert_with(|| gateway_id.to_string().into()).clone())
    }
}
