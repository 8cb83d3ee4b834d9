//! The names of gateways in one answer of the store.

use std::{collections::BTreeMap, sync::Arc};

use switchboard_api::v1::GatewayName;

/// Cheap to clone, because all results of an answer share it. An answer without names allocates nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct GatewayNames(Option<Arc<BTreeMap<u32, Arc<str>>>>);

impl GatewayNames {
    pub(crate) fn new(names: impl Iterator<Item = (u32, String)>) -> Self {
        let by_id = BTreeMap::from_iter(names.map(|(gateway_id, name)| (gateway_id, name.into())));
        Self((!by_id.is_empty()).then(|| Arc::new(by_id)))
    }

    pub(crate) fn find(&self, gateway_id: u32) -> Option<Arc<str>> {
        self.0.as_ref()?.get(&gateway_id).cloned()
    }
}

impl From<Vec<GatewayName>> for GatewayNames {
    fn from(gateways: Vec<GatewayName>) -> Self {
        Self::new(gateways.into_iter().map(|it| (it.gateway_id, it.name)))
    }
}
