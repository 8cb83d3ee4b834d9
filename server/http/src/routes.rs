//! The table of routes.

use std::sync::Arc;

use axum::http::Method;
use futures::{FutureExt as _, future::BoxFuture};
use switchboard_node::Scope;

use crate::{ApiResult, HttpApi, access, messages, reports, request::ApiRequest, users, values};

/// A method and a path, and the handler that answers them from a state of type `S`.
pub struct Route<S> {
    /// The HTTP method.
    pub method: Method,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// What the caller's key must permit.
    pub scope: Scope,
    /// Answers a request whose caller has been checked.
    pub answer: fn(Arc<S>, ApiRequest) -> BoxFuture<'static, ApiResult>,
}

/// A [`Route`] together with its state.
pub struct BoundRoute {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) scope: Scope,
    /// True if a node that is out of service refuses the route, and lets go of its caller.
    pub(crate) needs_service: bool,
    pub(crate) answer: Box<dyn Fn(ApiRequest) -> BoxFuture<'static, ApiResult> + Send + Sync>,
}

impl<S: Send + Sync + 'static> Route<S> {
    /// Gives the route the state from which it answers.
    pub fn bind(&self, state: &Arc<S>) -> BoundRoute {
        let state = state.clone();
        let answer = self.answer;
        let answer = Box::new(move |request| answer(state.clone(), request));
        BoundRoute {
            method: self.method.clone(),
            path: self.path,
            scope: self.scope,
            needs_service: false,
            answer,
        }
    }
}

/// The routes for back ends.
pub static BACK_END_ROUTES: [Route<HttpApi>; 17] = [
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
