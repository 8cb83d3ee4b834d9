//! `ValueService`: the key-value store. One invalid item fails its whole request, before any write.

use switchboard_api::{
    v1::{self, value_service_server::ValueService},
    validate,
};
use switchboard_process::{grpc::check_roles, tls::CertificateRole};
use tonic::{Request, Response, Status};

use super::{GrpcResult, StoreApi, check_batch};
use crate::{errors, streams::ResponseStream};

#[tonic::async_trait]
impl ValueService for StoreApi {
    async fn get(
        &self,
        request: Request<v1::GetValuesRequest>,
    ) -> GrpcResult<v1::GetValuesResponse> {
        check_namespaces(&request, request.get_ref().keys.iter().map(Some))?;
        let request = request.into_inner();
        check_batch(&request, request.keys.len())?;
        check_names(&request.keys)?;
        Ok(Response::new(v1::GetValuesResponse { results: self.0.get_values(request).await? }))
    }

    async fn write(
        &self,
        request: Request<v1::WriteValuesRequest>,
    ) -> GrpcResult<v1::WriteValuesResponse> {
        check_namespaces(&request, request.get_ref().writes.iter().map(|it| it.key.as_ref()))?;
        let request = request.into_inner();
        check_batch(&request, request.writes.len())?;
        let checked = request.writes.iter().try_for_each(validate::value_write);
        checked.map_err(|fault| errors::invalid_request(&fault))?;
        let results = self.0.write_values(request.writes).await?;
        Ok(Response::new(v1::WriteValuesResponse { results }))
    }

    async fn scan(
        &self,
        request: Request<v1::ScanValuesRequest>,
    ) -> GrpcResult<v1::ScanValuesResponse> {
        check_namespaces(&request, [request.get_ref().prefix.as_ref()])?;
        check_names(request.get_ref().prefix.as_slice())?;
        self.0.scan_values(request.into_inner()).await.map(Response::new)
    }

    type WatchStream = ResponseStream<v1::WatchValuesResponse>;

    async fn watch(
        &self,
        request: Request<v1::WatchValuesRequest>,
    ) -> GrpcResult<Self::WatchStream> {
        let request = request.into_inner();
        check_names(request.prefix.as_slice())?;
        let prefix = request.prefix.clone().unwrap_or_default();
        self.0.watch_shards(request, || self.0.shards_of_prefix(&prefix)).await.map(Response::new)
    }
}

/// A gateway keeps the records of files here. It must not reach the values of applications.
fn check_namespaces<'a, T>(
    request: &Request<T>,
    names: impl IntoIterator<Item = Option<&'a v1::ValueRef>>,
) -> Result<(), Status> {
    if names.into_iter().all(|it| it.is_some_and(|it| it.namespace.starts_with(b"switchboard."))) {
        return Ok(());
    }
    check_roles(request, &[CertificateRole::Operator], "a value outside `switchboard.`")
}

fn check_names(names: &[v1::ValueRef]) -> Result<(), Status> {
    names.iter().try_for_each(validate::value_ref).map_err(|fault| errors::invalid_request(&fault))
}
