//! `ReportService`: users report messages, and the back end collects the reports.

use switchboard_api::v1::{self, report_service_server::ReportService};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};

#[tonic::async_trait]
impl ReportService for StoreApi {
    async fn submit(
        &self,
        request: Request<v1::SubmitReportRequest>,
    ) -> GrpcResult<v1::SubmitReportResponse> {
        let request = request.into_inner();
        self.0.check_format_supports_access()?;
        let leader =
            self.0.node_for_user(request.report.as_ref().map_or(&[], |it| &it.reporter))?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn list(
        &self,
        request: Request<v1::ListReportsRequest>,
    ) -> GrpcResult<v1::ListReportsResponse> {
        self.0.check_format_supports_access()?;
        self.0.list_reports_of_shard(request.into_inner()).await.map(Response::new)
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveReportRequest>,
    ) -> GrpcResult<v1::RemoveReportResponse> {
        let request = request.into_inner();
        self.0.check_format_supports_access()?;
        let leader = self.0.node_for_user(&request.reporter)?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }
}
