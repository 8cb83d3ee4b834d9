//! The operators' routes of the HTTP API, which the console uses too.

mod actions;
mod audit;
mod cluster;
mod keys;
mod mailboxes;
mod overview;
mod plans;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::http::Method;
use futures::FutureExt as _;
use switchboard_admin::Admin;
use switchboard_http::{BoundRoute, Route};
use switchboard_node::Scope;

static ROUTES: [Route<Admin>; 8] = [
    Route {
        method: Method::GET,
        path: "/v1/cluster",
        scope: Scope::ReadCluster,
        answer: |admin, _| cluster::describe(admin).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/overview",
        scope: Scope::ReadCluster,
        answer: |admin, request| overview::describe(admin, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/mailboxes",
        scope: Scope::ReadUsers,
        answer: |admin, _| mailboxes::list_deepest(admin).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/plans",
        scope: Scope::ReadCluster,
        answer: |admin, request| actions::plan(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/actions",
        scope: Scope::OperateCluster,
        answer: |admin, request| actions::execute(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/find",
        scope: Scope::Values,
        answer: |admin, request| keys::find(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/show",
        scope: Scope::Values,
        answer: |admin, request| keys::show(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/delete",
        scope: Scope::Values,
        answer: |admin, request| keys::delete(admin, request).boxed(),
    },
];

/// Returns the routes, for the router of the node.
pub(crate) fn bind_routes(admin: &Arc<Admin>) -> Vec<BoundRoute> {
    ROUTES.iter().map(|route| route.bind(admin)).collect()
}
