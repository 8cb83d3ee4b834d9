//! What the clones of a gateway and its connections share. The gateway is registered while this lives.

use std::sync::Arc;

use super::{
    Directory, backend::GatewayBackend, connection_table::ConnectionTable, error::DirectoryError,
};

pub(super) struct RegisteredGateway {
    pub(super) backend: Box<dyn GatewayBackend>,
    open: OpenTable,
}

impl RegisteredGateway {
    pub(super) async fn register(directory: Directory, name: &str) -> Result<Self, DirectoryError> {
        directory.check_process()?;
        let open = OpenTable { table: directory.backend.gateways().add(name)?, directory };
        let backend = open.directory.backend.clone().register(open.table.clone()).await?;
        Ok(Self { backend, open })
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.open.directory
    }

    pub(super) fn table(&self) -> &ConnectionTable {
        &self.open.table
    }
}

/// A gateway's table in its directory. Dropping it closes the table.
struct OpenTable {
    table: Arc<ConnectionTable>,
    directory: Directory,
}

impl Drop for OpenTable {
    fn drop(&mut self) {
        if self.directory.check_process().is_ok() {
            self.table.close();
        }
    }
}
