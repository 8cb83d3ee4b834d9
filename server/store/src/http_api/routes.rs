//! The table of routes.

use std::sync::Arc;

use axum::http::Method;
use futures::{FutureExt as _, future::BoxFuture};

use super::{
    ApiResult, HttpApi, access, actions, cluster, mailboxes, messages, overview, reports,
    request::ApiRequest, users, values,
};
use crate::api_keys::Scope;

pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) scope: Scope,
    pub(super) answer: fn(Arc<HttpApi>, ApiRequest) -> BoxFuture<'static, ApiResult>,
}

pub(super) static ROUTES: [Route; 22] = [
    Route {
        method: Method::POST,
        path: "/v1/messages",
        scope: Scope::SendMessages,
        answer: |api, request| messages::send(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/users/{user}",
        scope: Scope::ReadUsers,
        answer: |api, request| users::describe(api, request).boxed(),
    },
    Route {
        method: Method::DELETE,
        path: "/v1/users/{user}",
        scope: Scope::EraseUsers,
        answer: |api, request| users::erase(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/users/{user}/revoke",
        scope: Scope::RevokeUsers,
        answer: |api, request| users::revoke(api, request).boxed(),
    },
    Route {
        method: Method::DELETE,
        path: "/v1/users/{user}/devices/{device}",
        scope: Scope::EraseUsers,
        answer: |api, request| users::remove_device(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/users/{user}/access",
        scope: Scope::ReadUsers,
        answer: |api, request| access::describe(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/users/{user}/access",
        scope: Scope::ChangeAccess,
        answer: |api, request| access::change_settings(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/access",
        scope: Scope::ChangeAccess,
        answer: |api, request| access::change_pairs(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/reports",
        scope: Scope::HandleReports,
        answer: |api, request| reports::list(api, request).boxed(),
    },
    Route {
        method: Method::DELETE,
        path: "/v1/users/{user}/reports/{id}",
        scope: Scope::HandleReports,
        answer: |api, request| reports::remove(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster",
        scope: Scope::ReadCluster,
        answer: |api, _| cluster::describe(api).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/overview",
        scope: Scope::ReadCluster,
        answer: |api, request| overview::describe(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/mailboxes",
        scope: Scope::ReadUsers,
        answer: |api, _| mailboxes::list_deepest(api).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/plans",
        scope: Scope::ReadCluster,
        answer: |api, request| actions::plan(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/actions",
        scope: Scope::OperateCluster,
        answer: |api, request| actions::execute(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/values",
        scope: Scope::Values,
        answer: |api, request| values::list(api, request).boxed(),
    },
    Route {
        method: Method::DELETE,
        path: "/v1/values",
        scope: Scope::Values,
        answer: |api, request| values::delete_all(api, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/values/{key}",
        scope: Scope::Values,
        answer: |api, request| values::get(api, request).boxed(),
    },
    Route {
        method: Method::PUT,
        path: "/v1/values/{key}",
        scope: Scope::Values,
        answer: |api, request| values::put(api, request).boxed(),
    },
    Route {
        method: Method::DELETE,
        path: "/v1/values/{key}",
        scope: Scope::Values,
        answer: |api, request| values::delete(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/values/{key}/touch",
        scope: Scope::Values,
        answer: |api, request| values::touch(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/values/{key}/increment",
        scope: Scope::Values,
        answer: |api, request| values::increment(api, request).boxed(),
    },
];
