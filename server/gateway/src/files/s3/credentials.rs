//! The credentials for S3. They come only from the files that the settings name.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use object_store::{
    CredentialProvider,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential},
};
use parking_lot::Mutex;
use switchboard_transport::read_text_file;
use tokio::task::spawn_blocking;

use crate::config::AttachmentsConfig;

/// Each branch sets a provider. Without one, the builder would ask the machine's metadata service.
pub(super) fn add_credentials(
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

fn describe_unreadable(path: &Path, reason: &dyn std::fmt::Display) -> io::Error {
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
        let value = pairs.find(|it| it.0.trim().eq_ignore_ascii_case(name))?.1.trim();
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
