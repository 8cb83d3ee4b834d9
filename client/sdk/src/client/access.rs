//! Access lists, budgets and reports; see `AccessService` and `ReportService`.

use switchboard_api::v1::{
    self, change_access_request, change_access_response, charge_request, charge_response,
    check_access_request, check_access_response,
    methods::{AccessService, ReportService},
};

use super::Client;
use crate::{
    Error,
    core::RetryPolicy::{AfterFailure, IfNotExecuted, WhenSlow},
};

impl Client {
    /// Changes the access lists and settings of users. See `AccessService.Change`.
    pub async fn change_access(
        &self,
        items: Vec<change_access_request::Item>,
    ) -> Result<Vec<change_access_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Change,
                AfterFailure,
                items,
                |item| &item.user,
                |items| v1::ChangeAccessRequest { items },
            )
            .await
    }

    /// Returns a user's settings and a page of the list. See `AccessService.Get`.
    pub async fn get_access(
        &self,
        request: v1::GetAccessRequest,
    ) -> Result<v1::GetAccessResponse, Error> {
        self.core
            .call_shard_leader(AccessService::Get, WhenSlow, request, |request| &request.user)
            .await
    }

    /// Says whether senders may reach users. See `AccessService.Check`.
    pub async fn check_access(
        &self,
        items: Vec<check_access_request::Item>,
    ) -> Result<Vec<check_access_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Check,
                WhenSlow,
                items,
                |item| &item.user,
                |items| v1::CheckAccessRequest { items },
            )
            .await
    }

    /// Charges the budgets of users, at most once. See `AccessService.Charge`.
    pub async fn charge(
        &self,
        items: Vec<charge_request::Item>,
    ) -> Result<Vec<charge_response::Result>, Error> {
        self.core
            .call_by_node(
                AccessService::Charge,
                IfNotExecuted,
                items,
                |item| &item.user,
                |items| v1::ChargeRequest { items },
            )
            .await
    }

    /// Checks and stores a report. See `ReportService.Submit`.
    pub async fn submit_report(
        &self,
        report: v1::Report,
    ) -> Result<v1::SubmitReportResponse, Error> {
        let request = v1::SubmitReportRequest { report: Some(report) };
        self.core
            .call_shard_leader(ReportService::Submit, WhenSlow, request, |request| {
                request.report.as_ref().map_or(&[], |it| &it.reporter)
            })
            .await
    }

    /// Returns a page of the reports of one shard. See `ReportService.List`.
    pub async fn list_reports(
        &self,
        request: v1::ListReportsRequest,
    ) -> Result<v1::ListReportsResponse, Error> {
        self.core.call_any_node(ReportService::List, WhenSlow, request).await
    }

    /// Removes a report that has been handled. See `ReportService.Remove`.
    pub async fn remove_report(
        &self,
        request: v1::RemoveReportRequest,
    ) -> Result<v1::RemoveReportResponse, Error> {
        self.core
            .call_shard_leader(ReportService::Remove, WhenSlow, request, |request| {
                &request.reporter
            })
            .await
    }
}
