//! Access lists, budgets and reports; see `AccessService` and `ReportService`.

use switchboard_api::v1::{
    self, change_access_request, change_access_response, charge_request, charge_response,
    check_access_request, check_access_response,
};

use super::Client;
use crate::{
    Error,
    batch::{call_by_node, call_by_node_with},
    core::RetryPolicy,
};

impl Client {
    /// Changes the access lists and settings of users. See `AccessService.Change`.
    pub async fn change_access(
        &self,
        items: Vec<change_access_request::Item>,
    ) -> Result<Vec<change_access_response::Result>, Error> {
        call_by_node_with(
            &self.core,
            RetryPolicy::AfterFailure,
            items,
            |item| &item.user,
            |node, items| async move {
                let request = v1::ChangeAccessRequest { items };
                Ok(node.access().change(request).await?.into_inner().results)
            },
            |status| change_access_response::Result { status: status.into(), version: 0 },
        )
        .await
    }

    /// Returns a user's settings and a page of the list. See `AccessService.Get`.
    pub async fn get_access(
        &self,
        request: v1::GetAccessRequest,
    ) -> Result<v1::GetAccessResponse, Error> {
        self.core
            .call_shard_leader(&request.user, RetryPolicy::WhenSlow, |node| {
                let request = request.clone();
                async move { Ok(node.access().get(request).await?.into_inner()) }
            })
            .await
    }

    /// Says whether senders may reach users. See `AccessService.Check`.
    pub async fn check_access(
        &self,
        items: Vec<check_access_request::Item>,
    ) -> Result<Vec<check_access_response::Result>, Error> {
        call_by_node(
            &self.core,
            items,
            |item| &item.user,
            |node, items| async move {
                let request = v1::CheckAccessRequest { items };
                Ok(node.access().check(request).await?.into_inner().results)
            },
            |status| check_access_response::Result { status: status.into() },
        )
        .await
    }

    /// Charges the budgets of users, at most once. See `AccessService.Charge`.
    pub async fn charge(
        &self,
        items: Vec<charge_request::Item>,
    ) -> Result<Vec<charge_response::Result>, Error> {
        call_by_node_with(
            &self.core,
            RetryPolicy::IfNotExecuted,
            items,
            |item| &item.user,
            |node, items| async move {
                Ok(node.access().charge(v1::ChargeRequest { items }).await?.into_inner().results)
            },
            |status| charge_response::Result { status: status.into(), ..Default::default() },
        )
        .await
    }

    /// Checks and stores a report. See `ReportService.Submit`.
    pub async fn submit_report(
        &self,
        report: v1::Report,
    ) -> Result<v1::SubmitReportResponse, Error> {
        self.core
            .call_shard_leader(&report.reporter, RetryPolicy::WhenSlow, |node| {
                let request = v1::SubmitReportRequest { report: Some(report.clone()) };
                async move { Ok(node.reports().submit(request).await?.into_inner()) }
            })
            .await
    }

    /// Returns a page of the reports of one shard. See `ReportService.List`.
    pub async fn list_reports(
        &self,
        request: v1::ListReportsRequest,
    ) -> Result<v1::ListReportsResponse, Error> {
        self.core
            .call_any_node(RetryPolicy::WhenSlow, |node| {
                let request = request.clone();
                async move { Ok(node.reports().list(request).await?.into_inner()) }
            })
            .await
    }

    /// Removes a report that has been handled. See `ReportService.Remove`.
    pub async fn remove_report(
        &self,
        request: v1::RemoveReportRequest,
    ) -> Result<v1::RemoveReportResponse, Error> {
        self.core
            .call_shard_leader(&request.reporter, RetryPolicy::WhenSlow, |node| {
                let request = request.clone();
                async move { Ok(node.reports().remove(request).await?.into_inner()) }
            })
            .await
    }
}
