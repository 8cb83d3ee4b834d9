//! The settings for attachments and backups.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use switchboard_process::{config::Faults, settings};

settings! {
    /// All gateways of a cluster need the same directory or bucket. No other cluster may use it.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct AttachmentsConfig {
        /// The directory, if `s3_url` is unset. Default: `attachments` in the data directory of
        /// `dev`, in systemd's `STATE_DIRECTORY`, or else in the working directory.
        ///
        /// The default takes uploads only in `dev`, and in a service that has `listen` on loopback
        /// and no `advertise`. Otherwise it is only read.
        pub directory: Option<PathBuf>,
        /// Uploads into the directory leave this much of its disk free.
        pub reserve_bytes: u64 = 1 << 30,
        /// The address of an S3-compatible service, without the bucket.
        pub s3_url: Option<String>,
        /// The bucket, which must exist.
        pub s3_bucket: String,
        /// The region that requests are signed for.
        pub s3_region: String = "us-east-1".to_owned(),
        /// The id of the access key. Credentials are looked up only in the files named here.
        pub s3_access_key_id: String,
        /// A file with the secret of the access key. A change takes effect at once.
        pub s3_secret_file: Option<PathBuf>,
        /// Instead of these two: a file like `~/.aws/credentials`, whose profile `default` may have a
        /// session token. A change takes effect at once.
        pub s3_credentials_file: Option<PathBuf>,
        /// Instead of an access key: a file with an OpenID Connect token, which is exchanged for
        /// temporary credentials.
        pub s3_web_identity_file: Option<PathBuf>,
        /// The role that the web identity assumes.
        pub s3_role_arn: String,
        /// The service that exchanges the web identity, such as `https://sts.eu-west-1.amazonaws.com`.
        pub s3_sts_url: Option<String>,
        /// The attachments that one user may have stored. 0 refuses attachments and backups.
        pub quota_bytes: u64 = 10 << 30,
        /// How long an attachment is kept, days; 31 to 3,650. A message waits for 30 days, and is
        /// then repeated once.
        pub retention_days: u32 = 62,
        /// How long the files that a backup of the store refers to are kept after that backup, days;
        /// 0 to 365. No device can read a file that is only kept for a backup.
        pub backup_days: u32 = 7,
        /// How often files that have expired or whose user was erased are deleted, ms; 100 to
        /// 604,800,000. They cannot be read meanwhile.
        pub sweep_ms: u64 = 3_600_000,
    }
}

impl AttachmentsConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        faults.check_range("attachments.retention_days", self.retention_days, 31, 3_650);
        faults.check_range("attachments.backup_days", self.backup_days, 0, 365);
        faults.check_range("attachments.sweep_ms", self.sweep_ms, 100, 604_800_000);
        for (key, url) in
            [("attachments.s3_url", &self.s3_url), ("attachments.s3_sts_url", &self.s3_sts_url)]
        {
            if let Some(url) = url {
                faults.check_url(key, url, insecure);
            }
        }
        self.validate_credentials(faults);
        for (key, text) in [
            ("attachments.s3_bucket", &self.s3_bucket),
            ("attachments.s3_region", &self.s3_region),
            ("attachments.s3_access_key_id", &self.s3_access_key_id),
        ] {
            let is_plain =
                text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.:@".contains(&it));
            faults.check(is_plain, key, "is invalid: use letters, digits and -_.:@");
        }
    }

    /// A bucket needs exactly one kind of credentials, with all settings of that kind.
    fn validate_credentials(&self, faults: &mut Faults) {
        let has_url = self.s3_url.is_some();
        let has_file = self.s3_credentials_file.is_some();
        let has_identity = self.s3_web_identity_file.is_some();
        let has_key = [
            ("attachments.s3_access_key_id", !self.s3_access_key_id.is_empty()),
            ("attachments.s3_secret_file", self.s3_secret_file.is_some()),
        ];
        let together = "and `attachments.s3_url` must be set together";
        faults.check(self.s3_bucket.is_empty() != has_url, "attachments.s3_bucket", together);
        for (key, is_set) in has_key {
            if has_file || has_identity {
                faults.check(!is_set, key, "must not be set beside other credentials");
            } else {
                faults.check(is_set == has_url, key, together);
            }
        }
        let message = "needs `attachments.s3_url`, and no other credentials";
        let is_only = has_url && has_file != has_identity;
        faults.check(!has_file || is_only, "attachments.s3_credentials_file", message);
        faults.check(!has_identity || is_only, "attachments.s3_web_identity_file", message);
        for (key, is_set) in [
            ("attachments.s3_role_arn", !self.s3_role_arn.is_empty()),
            ("attachments.s3_sts_url", self.s3_sts_url.is_some()),
        ] {
            let message = "and `attachments.s3_web_identity_file` must be set together";
            faults.check(is_set == has_identity, key, message);
        }
    }
}
