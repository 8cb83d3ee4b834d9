//! Sends S3 requests through our HTTP client, so that they use the same proxies, certificates and
//! limits as all other outgoing requests.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Method, StatusCode, header, http::response::Parts};
use object_store::{
    ClientOptions,
    client::{
        self, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use switchboard_process::http_client::HttpClient;

const S3_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a response from S3. The largest responses are pages of listings.
const S3_RESPONSE_BYTES_MAX: usize = 4 << 20;

/// An answer that waiting does not change. `object_store` would hide its status in a generic error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct S3Refusal(pub(super) String);

/// The range of a read begins after the end of the object.
#[derive(Debug, thiserror::Error)]
#[error("the object is shorter than the range")]
pub(super) struct RangeAfterEnd;

#[derive(Clone, Debug)]
pub(super) struct S3Transport(pub(super) Arc<HttpClient>);

impl HttpConnector for S3Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let action = name_action(&head);
        let range = head.headers.get(header::RANGE).cloned();
        let request = hyper::Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let response = self.0.send(request, S3_TIMEOUT, S3_RESPONSE_BYTES_MAX).await;
        let (mut head, body) =
            response.map_err(|it| HttpError::new(HttpErrorKind::Request, it))?.into_parts();
        if let Some(refusal) = find_refusal(action, &head, body.as_deref().unwrap_or_default()) {
            return Err(HttpError::new(HttpErrorKind::Unknown, refusal));
        }
        let cut_off = || {
            HttpError::new(HttpErrorKind::Interrupted, io::Error::from(ErrorKind::UnexpectedEof))
        };
        let mut body = body.ok_or_else(cut_off)?;
        if let Some(range) = range
            && head.status == StatusCode::OK
        {
            body = cut_range(&mut head, &body, range.to_str().unwrap_or_default());
        }
        if head.status == StatusCode::RANGE_NOT_SATISFIABLE {
            return Err(HttpError::new(HttpErrorKind::Unknown, RangeAfterEnd));
        }
        // The HTTP client may have decompressed the body, which changes its length.
        head.headers.insert(header::CONTENT_LENGTH, body.len().into());
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// A server may answer a range with the whole object. `object_store` would take that for an error.
fn cut_range(head: &mut Parts, object: &Bytes, range: &str) -> Bytes {
    let mut bounds = range.split(['=', '-']).filter_map(|it| it.parse::<usize>().ok());
    let first = bounds.next().unwrap_or(0);
    let last = bounds.next().unwrap_or(0);
    let end = object.len().min(last + 1);
    if first >= end {
        head.status = StatusCode::RANGE_NOT_SATISFIABLE;
        return Bytes::new();
    }
    head.status = StatusCode::PARTIAL_CONTENT;
    let described = format!("bytes {first}-{}/{}", end - 1, object.len()).parse();
    head.headers.extend(described.ok().map(|it| (header::CONTENT_RANGE, it)));
    object.slice(first..end)
}

/// The right that a request needs.
fn name_action(request: &hyper::http::request::Parts) -> &'static str {
    match request.method {
        Method::PUT => "s3:PutObject",
        Method::DELETE => "s3:DeleteObject",
        Method::POST => "sts:AssumeRoleWithWebIdentity",
        _ if request.uri.query().is_some() => "s3:ListBucket",
        _ => "s3:GetObject",
    }
}

/// The text of an XML element, if it is one short word. Other parts of an error may repeat secrets.
fn find_word<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let word = xml.split_once(&format!("<{element}>"))?.1.split_once('<')?.0;
    let is_plain = word.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    (is_plain && word.len() <= 64).then_some(word)
}

fn find_refusal(action: &str, head: &Parts, body: &[u8]) -> Option<S3Refusal> {
    let status = head.status.as_u16();
    if !matches!(status, 300..=303 | 305..=405 | 501) {
        return None;
    }
    let body = String::from_utf8_lossy(body);
    let code = find_word(&body, "Code").unwrap_or_default();
    let advice = match (status, code) {
        (404, "NoSuchBucket") => "create the bucket, or correct `s3_bucket`".to_owned(),
        (404, _) if matches!(action, "s3:GetObject" | "s3:DeleteObject") => return None,
        (_, "RequestTimeout" | "IncompleteBody" | "IDPCommunicationError") => return None,
        _ if action.starts_with("sts") => {
            "check `s3_web_identity_file`, `s3_role_arn` and `s3_sts_url`".to_owned()
        }
        (300..=308, _)
        | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException")
        | (_, "InvalidRegion" | "InvalidRegionName") => {
            let named = head.headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
            let region = named.or(find_word(&body, "Region"));
            let region = region.map_or("another region".into(), |it| format!("the region {it}"));
            format!("the bucket is in {region}: correct `s3_region` and `s3_url`")
        }
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken") => {
            "the credentials are wrong or have expired".to_owned()
        }
        (_, "RequestTimeTooSkewed") => "correct the clock of this machine".to_owned(),
        (401 | 403, _) => format!("give the credentials the right {action}"),
        _ => "check `s3_url` and `s3_bucket`".to_owned(),
    };
    let answer = format!("{status} {code}");
    Some(S3Refusal(format!("{action} is answered with {}; {advice}", answer.trim_end())))
}
