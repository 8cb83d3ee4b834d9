//! Objects in an S3-compatible bucket.
//!
//! The credentials come only from the files that the settings name.

#[cfg(test)]
mod tests;
mod transport;

use std::{
    fs,
    io::{self, ErrorKind},
    ops::Range,
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::{
    CredentialProvider, Error, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential},
    path::Path,
};
use parking_lot::Mutex;
use switchboard_process::{
    http_client::{HttpClient, tls_config},
    refuse_comments,
};
use switchboard_transport::read_text_file;
use tokio::{sync::OnceCell, task::spawn_blocking};

use self::transport::{RangeAfterEnd, S3Refusal, S3Transport};
use crate::config::AttachmentsConfig;

pub(super) struct S3Bucket {
    pub(super) name: String,
    objects: AmazonS3,
    /// The folder of the object with which this process tests the bucket.
    check_folder: String,
    /// Whether the service obeys `If-None-Match`. Some refuse that header, and some ignore it.
    obeys_conditions: OnceCell<bool>,
}

impl S3Bucket {
    pub(super) fn new(url: &str, config: &AttachmentsConfig) -> io::Result<Self> {
        let client = HttpClient::new(tls_config([]).map_err(io::Error::other)?);
        // This builder reads no variable of the environment.
        let builder = add_credentials(AmazonS3Builder::new(), config)?
            .with_endpoint(url)
            .with_region(&config.s3_region)
            .with_bucket_name(&config.s3_bucket)
            // Not all services have it, and a file has few objects.
            .with_disable_bulk_delete(true)
            // No retries here: the device repeats a failed request.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(S3Transport(Arc::new(client)));
        Ok(Self {
            name: config.s3_bucket.clone(),
            objects: builder.build().map_err(to_io_error)?,
            check_folder: format!("check/{:016x}", rand::random::<u64>()),
            obeys_conditions: OnceCell::new(),
        })
    }

    fn check_path(&self) -> String {
        format!("{}/0", self.check_folder)
    }

    /// Uses each right that a gateway needs.
    pub(super) async fn check(&self) -> io::Result<()> {
        // First, so that the deletion below does not disturb it.
        self.obeys_conditions().await?;
        self.write(&self.check_path(), "x".into()).await?;
        self.read(&self.check_path(), 0..1).await?;
        self.delete(&self.check_folder).await
    }

    async fn obeys_conditions(&self) -> io::Result<bool> {
        let find_out = async || {
            self.write(&self.check_path(), "x".into()).await?;
            match self.write_if_absent(&self.check_path(), "x".into()).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
                is_written => is_written.map(|it| !it),
            }
        };
        self.obeys_conditions.get_or_try_init(find_out).await.copied()
    }

    pub(super) async fn write(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.objects.put(&path.into(), data.into()).await.map(drop).map_err(to_io_error)
    }

    async fn write_if_absent(&self, path: &str, data: Bytes) -> io::Result<bool> {
        match self.objects.put_opts(&path.into(), data.into(), PutMode::Create.into()).await {
            Err(Error::AlreadyExists { .. }) => Ok(false),
            written => written.map(|_| true).map_err(to_io_error),
        }
    }

    /// Returns false if the object exists.
    pub(super) async fn create(&self, path: &str, data: Bytes) -> io::Result<bool> {
        if self.obeys_conditions().await? {
            return self.write_if_absent(path, data).await;
        }
        match self.objects.head(&path.into()).await {
            Err(Error::NotFound { .. }) => self.write(path, data).await.map(|()| true),
            found => found.map(|_| false).map_err(to_io_error),
        }
    }

    /// Returns the part of `range` that the object has, or `None` without an object.
    pub(super) async fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        match self.objects.get_range(&path.into(), range).await {
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) if find_cause::<RangeAfterEnd>(&error).is_some() => Ok(Some(Bytes::new())),
            data => data.map(Some).map_err(to_io_error),
        }
    }

    /// The name and size of each object.
    pub(super) async fn list_objects(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let listed = self.objects.list(Some(&folder.into()));
        let listed = listed.map_ok(|it| (last_name(&it.location), it.size));
        listed.try_collect().await.map_err(to_io_error)
    }

    pub(super) async fn list_folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let listed = self.objects.list_with_delimiter(Some(&parent.into())).await;
        Ok(listed.map_err(to_io_error)?.common_prefixes.iter().map(last_name).collect())
    }

    pub(super) async fn delete(&self, folder: &str) -> io::Result<()> {
        let paths = self.objects.list(Some(&folder.into())).map_ok(|it| it.location).boxed();
        let mut deletions = self.objects.delete_stream(paths);
        while let Some(deletion) = deletions.next().await {
            match deletion {
                // Another gateway may have been faster.
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(to_io_error(error)),
            }
        }
        Ok(())
    }
}

fn last_name(path: &Path) -> String {
    path.filename().unwrap_or_default().to_owned()
}

fn find_cause<T: std::error::Error + 'static>(error: &Error) -> Option<&T> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |it| (*it).source()).find_map(|it| it.downcast_ref())
}

fn to_io_error(error: Error) -> io::Error {
    match find_cause(&error) {
        Some(S3Refusal(text)) => io::Error::new(ErrorKind::PermissionDenied, text.clone()),
        None => io::Error::other(error),
    }
}

/// Each branch sets a provider. Without one, the builder would ask the machine's metadata service.
fn add_credentials(
    builder: AmazonS3Builder,
    config: &AttachmentsConfig,
) -> io::Result<AmazonS3Builder> {
    if let Some(path) = &config.s3_web_identity_file {
        fs::read(path).map_err(|error| describe_unreadable(path, &error))?;
        return Ok(builder
            .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, path.to_string_lossy())
            .with_config(AmazonS3ConfigKey::RoleArn, &config.s3_role_arn)
            .with_config(AmazonS3ConfigKey::RoleSessionName, "switchboard")
            .with_config(
                AmazonS3ConfigKey::StsEndpoint,
                config.s3_sts_url.as_deref().unwrap_or(""),
            ));
    }
    let file = match (&config.s3_credentials_file, &config.s3_secret_file) {
        (Some(path), _) => CredentialFile { path: path.clone(), key_id: None },
        (None, path) => CredentialFile {
            path: path.clone().unwrap_or_default(),
            key_id: Some(config.s3_access_key_id.clone()),
        },
    };
    let last = Mutex::new(Arc::new(file.read()?));
    Ok(builder.with_credentials(Arc::new(RotatingCredentials { file, last })))
}

fn describe_unreadable(path: &std::path::Path, reason: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot read {}: {reason}", path.display()))
}

#[derive(Clone, Debug)]
struct CredentialFile {
    path: PathBuf,
    /// If it is set, the file has only the secret.
    key_id: Option<String>,
}

impl CredentialFile {
    fn read(&self) -> io::Result<AwsCredential> {
        let text = read_text_file(&self.path).map_err(|it| describe_unreadable(&self.path, &it))?;
        let (parsed, lack) = match self.key_id.clone() {
            Some(key_id) => {
                refuse_comments(&text).map_err(|comment| {
                    io::Error::other(format!("{} {comment}", self.path.display()))
                })?;
                let secret_key = text.trim().to_owned();
                (Some(AwsCredential { key_id, secret_key, token: None }), "it is empty")
            }
            None => (
                parse_default_profile(&text),
                "its profile `default` needs `aws_access_key_id` and `aws_secret_access_key`",
            ),
        };
        let parsed = parsed.filter(|it| !it.secret_key.is_empty());
        parsed.ok_or_else(|| describe_unreadable(&self.path, &lack))
    }
}

/// Reads the format of `~/.aws/credentials`.
fn parse_default_profile(text: &str) -> Option<AwsCredential> {
    let lines = text.lines().map(str::trim).skip_while(|it| *it != "[default]").skip(1);
    let profile = lines.take_while(|it| !it.starts_with('['));
    let find = |name: &str| {
        let mut pairs = profile.clone().filter_map(|it| it.split_once('='));
        let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        let value = value.trim();
        // The values go into headers.
        (!value.is_empty() && value.bytes().all(|it| it.is_ascii_graphic())).then(|| value.into())
    };
    Some(AwsCredential {
        key_id: find("aws_access_key_id")?,
        secret_key: find("aws_secret_access_key")?,
        token: find("aws_session_token"),
    })
}

/// Reads its file for each request, which takes far less time than the request.
#[derive(Debug)]
struct RotatingCredentials {
    file: CredentialFile,
    /// Used while the file is missing or half written.
    last: Mutex<Arc<AwsCredential>>,
}

#[async_trait::async_trait]
impl CredentialProvider for RotatingCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let file = self.file.clone();
        if let Ok(Ok(current)) = spawn_blocking(move || file.read()).await {
            *self.last.lock() = Arc::new(current);
        }
        Ok(self.last.lock().clone())
    }
}
