//! The table of routes.

use std::sync::Arc;

use axum::http::Method;
use futures::{FutureExt as _, future::BoxFuture};
use serde::Serialize;
use serde_json::Value;
use switchboard_node::{Scope, ValidApiKey};

use crate::{
    HttpApi, access,
    expired::{self, TakenNotices},
    messages,
    problem::ProblemDetails,
    reports,
    request::ApiRequest,
    users, values,
};

type AnswerFuture<A> = BoxFuture<'static, Result<A, ProblemDetails>>;

/// A method and a path, and the handler that answers them from a state of type `S`, with the JSON
/// of an `A`.
pub struct Route<S, A = Value> {
    /// The HTTP method.
    pub method: Method,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// What the caller's key must permit.
    pub scope: Scope,
    /// Answers a request whose caller has been checked.
    pub answer: fn(Arc<S>, ApiRequest) -> AnswerFuture<A>,
}

/// A [`Route`] together with its state.
pub struct BoundRoute {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) scope: Scope,
    /// True if a node that is out of service refuses the route, and lets go of its caller.
    pub(crate) needs_service: bool,
    /// True if the handler may wait for something to answer with.
    pub(crate) is_long_poll: bool,
    pub(crate) answer: Box<dyn Fn(ApiRequest) -> AnswerFuture<Vec<u8>> + Send + Sync>,
}

impl BoundRoute {
    /// The notices of deadlines need the scope of messages instead of that of values. Only the body
    /// names the namespace, so their handlers check again.
    pub(crate) fn admits(&self, key: &ValidApiKey) -> bool {
        let serves_deadlines = matches!(self.path, TAKE_PATH | ACK_PATH);
        key.allows(self.scope) || (serves_deadlines && key.allows(Scope::SendMessages))
    }
}

impl<S: Send + Sync + 'static, A: Serialize + 'static> Route<S, A> {
    /// Gives the route the state from which it answers.
    pub fn bind(&self, state: &Arc<S>) -> BoundRoute {
        let state = state.clone();
        let answer = self.answer;
        let answer =
            Box::new(move |request| answer(state.clone(), request).map(encode_answer).boxed());
        BoundRoute {
            method: self.method.clone(),
            path: self.path,
            scope: self.scope,
            needs_service: false,
            is_long_poll: false,
            answer,
        }
    }
}

fn encode_answer(
    answer: Result<impl Serialize, ProblemDetails>,
) -> Result<Vec<u8>, ProblemDetails> {
    // An answer has only strings as keys, so it can always be written.
    let mut json = serde_json::to_vec(&answer?).unwrap_or_default();
    json.shrink_to_fit();
    Ok(json)
}

const TAKE_PATH: &str = "/v1/expired/take";
const ACK_PATH: &str = "/v1/expired/ack";

/// The long poll of back ends.
pub static TAKE_ROUTE: Route<HttpApi, TakenNotices> = Route {
    method: Method::POST,
    path: TAKE_PATH,
    scope: Scope::Values,
    answer: |api, request| expired::take(api, request).boxed(),
};

/// The routes for back ends that answer at once.
pub static BACK_END_ROUTES: [Route<HttpApi>; 19] = [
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
    Route {
        method: Method::POST,
        path: "/v1/expired/keep",
        scope: Scope::Values,
        answer: |api, request| expired::keep(api, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: ACK_PATH,
        scope: Scope::Values,
        answer: |api, request| expired::ack(api, request).boxed(),
    },
];
