//! Tells the node's [`LoadMonitor`] about the requests of back ends.

use std::time::Duration;

use axum::http::request::Parts;
use bytes::Bytes;
use switchboard_node::{LoadMonitor, Replicas, RequestSource, RequestTarget};
use switchboard_process::http::HttpConnection;

use crate::{caller::ApiCaller, request::ApiRequest, routes::BoundRoute};

pub(crate) struct AnsweredRequest<'a> {
    pub(crate) route: &'a BoundRoute,
    pub(crate) head: &'a Parts,
    /// Without the prefix of the console.
    pub(crate) path: &'a str,
    pub(crate) caller: ApiCaller,
}

impl AnsweredRequest<'_> {
    /// Only the URL is searched for a key or a user, and only if the request is sampled or slow.
    pub(crate) fn record(&self, load: &LoadMonitor, replicas: &Replicas, duration: Duration) {
        let sampled = load.draw(1);
        let is_slow = load.is_slow(duration);
        if sampled.is_none() && !is_slow {
            return;
        }
        let BoundRoute { method, path: pattern, .. } = self.route;
        let request = ApiRequest::new(self.caller, self.path, self.head.uri.query(), Bytes::new());
        let user = if pattern.starts_with("/v1/values") {
            request.find_parameter("user")
        } else {
            request.user().ok()
        };
        let namespace = request.find_parameter("namespace");
        let key = pattern.contains("{key}").then(|| request.value_key());
        let target = RequestTarget {
            user: user.as_deref().unwrap_or_default(),
            namespace: namespace.as_deref().unwrap_or_default(),
            key: key.as_deref(),
        };
        let source = RequestSource {
            interface: "http",
            address: HttpConnection::of_request(self.head).map(HttpConnection::peer),
            name: self.caller.name(replicas),
        };
        if let Some(sampled) = sampled {
            load.count(sampled, &source, &[target]);
        }
        if is_slow {
            let command = format!("{method} {pattern}");
            load.record_slow_call(&command, duration, &source, target.to_message());
        }
    }
}
