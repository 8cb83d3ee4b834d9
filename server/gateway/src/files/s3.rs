//! Chunks in an S3-compatible bucket.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, Full};
use object_store::{
    ClientOptions, Error, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    client::{
        self, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
    path::Path,
};
use switchboard_process::http_client::{HttpClient, tls_config};
use switchboard_transport::read_text_file;

use crate::{
    config::AttachmentsConfig,
    limits::{S3_RESPONSE_BYTES_MAX, S3_TIMEOUT},
};

pub(super) struct S3Bucket(AmazonS3);

impl S3Bucket {
    pub(super) fn new(url: &str, config: &AttachmentsConfig) -> io::Result<Self> {
        let file = config.s3_secret_file.clone().unwrap_or_default();
        let secret = read_text_file(&file).map_err(|error| {
            io::Error::other(format!("cannot read {}: {error}", file.display()))
        })?;
        let client = HttpClient::new(tls_config([]).map_err(io::Error::other)?);
        // With an access key, the builder asks no metadata service. It reads no variable either.
        let builder = AmazonS3Builder::new()
            .with_access_key_id(&config.s3_access_key_id)
            .with_secret_access_key(secret.trim())
            .with_endpoint(url)
            .with_region(&config.s3_region)
            .with_bucket_name(&config.s3_bucket)
            // No retries here: the device repeats a failed request.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(S3Transport(Arc::new(client)));
        builder.build().map(Self).map_err(to_io_error)
    }

    pub(super) async fn write(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.0.put(&path.into(), data.into()).await.map(drop).map_err(to_io_error)
    }

    pub(super) async fn read(&self, path: &str, bytes_max: u64) -> io::Result<Bytes> {
        let object = self.0.get(&path.into()).await.map_err(to_io_error)?;
        let mut data = object.bytes().await.map_err(to_io_error)?;
        data.truncate(bytes_max as usize);
        Ok(data)
    }

    pub(super) async fn list_objects(&self, folder: &str) -> io::Result<Vec<String>> {
        let names = self.0.list(Some(&folder.into())).map_ok(|it| last_name(&it.location));
        names.try_collect().await.map_err(to_io_error)
    }

    pub(super) async fn list_folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let listed = self.0.list_with_delimiter(Some(&parent.into())).await.map_err(to_io_error)?;
        Ok(listed.common_prefixes.iter().map(last_name).collect())
    }

    pub(super) async fn delete(&self, folder: &str) -> io::Result<()> {
        let paths = self.0.list(Some(&folder.into())).map_ok(|it| it.location).boxed();
        self.0.delete_stream(paths).map_ok(drop).try_collect().await.map_err(to_io_error)
    }
}

fn last_name(path: &Path) -> String {
    path.filename().unwrap_or_default().to_owned()
}

fn to_io_error(error: Error) -> io::Error {
    // For listings, `object_store` hides the HTTP status in a generic error. So look for the
    // `AccessDenied` that `S3Transport` returns for a 403.
    let first: &(dyn std::error::Error + 'static) = &error;
    let is_denied =
        std::iter::successors(Some(first), |it| (*it).source()).any(|it| it.is::<AccessDenied>());
    let kind = match error {
        _ if is_denied => ErrorKind::PermissionDenied,
        Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

#[derive(Debug, thiserror::Error)]
#[error("access denied: check the access key, its rights, the region and the clock")]
struct AccessDenied;

/// Sends S3 requests through our HTTP client, so that they use the same proxies, certificates and
/// limits as all other outgoing requests.
#[derive(Clone, Debug)]
struct S3Transport(Arc<HttpClient>);

impl HttpConnector for S3Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let request = hyper::Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let response = self.0.send(request, S3_TIMEOUT, S3_RESPONSE_BYTES_MAX).await;
        let (mut head, body) =
            response.map_err(|it| HttpError::new(HttpErrorKind::Request, it))?.into_parts();
        if head.status == hyper::StatusCode::FORBIDDEN {
            return Err(HttpError::new(HttpErrorKind::Unknown, AccessDenied));
        }
        let cut_off = || {
            HttpError::new(HttpErrorKind::Interrupted, io::Error::from(ErrorKind::UnexpectedEof))
        };
        let body = body.ok_or_else(cut_off)?;
        // The HTTP client may have decompressed the body, which changes its length.
        head.headers.insert(hyper::header::CONTENT_LENGTH, body.len().into());
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
