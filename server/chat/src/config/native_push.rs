//! The sections `[push.apns]` and `[push.fcm]`: wake-ups through Apple and Google.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use switchboard_process::{config::Faults, settings};

/// The length of Apple's key ids and team ids.
const APPLE_ID_BYTES: usize = 10;
/// With this many bytes, a payload stays below the limit of 4,096 even if all are escaped.
const ALERT_BYTES_MAX: usize = 512;

settings! {
    /// The configuration of Apple's push service. It is disabled without `key_file`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct ApnsConfig {
        /// The `.p8` file with the key from Apple's developer account. Enables APNs.
        pub key_file: Option<PathBuf>,
        /// The id of this key, 10 characters.
        pub key_id: String,
        /// The id of the developer team, 10 characters.
        pub team_id: String,
        /// The bundle id of the app.
        pub topic: String,
        /// Use Apple's development environment, for apps that Xcode has installed. Apps from
        /// TestFlight and the App Store need the production environment.
        pub sandbox: bool,
        /// Another server than that of the environment, such as `https://api.push.apple.com:2197`.
        pub url: Option<String>,
        /// The text of the notification, also on Apple devices that are reached through FCM; 1 to
        /// 512 bytes.
        pub alert: String = "New message".to_owned(),
        /// Wake the app in the background instead of showing `alert`. Apple delivers only a few
        /// such wake-ups an hour.
        pub background: bool,
    }
}

settings! {
    /// The configuration of Firebase Cloud Messaging: off without `service_account_file`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct FcmConfig {
        /// The JSON file with the key of a service account that may send messages. Enables FCM.
        pub service_account_file: Option<PathBuf>,
        /// The Firebase project of the app, if it is not that of the service account.
        pub project_id: Option<String>,
        /// Another server than `https://fcm.googleapis.com`.
        pub url: Option<String>,
    }
}

impl ApnsConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        faults.check_range("push.apns.alert", self.alert.len(), 1, ALERT_BYTES_MAX);
        if self.key_file.is_none() {
            let names = [&self.key_id, &self.team_id, &self.topic];
            let is_unused =
                names.iter().all(|it| it.is_empty()) && !self.sandbox && self.url.is_none();
            let message = "is missing: without it, the other settings of APNs have no effect";
            return faults.check(is_unused, "push.apns.key_file", message);
        }
        for (key, id) in [("push.apns.key_id", &self.key_id), ("push.apns.team_id", &self.team_id)]
        {
            let is_id =
                id.len() == APPLE_ID_BYTES && id.bytes().all(|it| it.is_ascii_alphanumeric());
            faults.check(is_id, key, "must have 10 letters and digits");
        }
        let message = "must be the bundle id of the app, such as `org.example.chat`";
        faults.check(is_identifier(&self.topic), "push.apns.topic", message);
        let message = "has no effect with `push.apns.url`: set only one of them";
        faults.check(!self.sandbox || self.url.is_none(), "push.apns.sandbox", message);
        check_base_url("push.apns.url", self.url.as_deref(), insecure, faults);
    }
}

impl FcmConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        faults.check(
            self.service_account_file.is_some() || *self == Self::default(),
            "push.fcm.service_account_file",
            "is missing: without it, the other settings of FCM have no effect",
        );
        let is_project = self.project_id.as_deref().is_none_or(is_identifier);
        faults.check(is_project, "push.fcm.project_id", "must be an id such as `shop-1234`");
        check_base_url("push.fcm.url", self.url.as_deref(), insecure, faults);
    }
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._:".contains(&it))
}

/// Checks a URL to which the path of a request is appended.
fn check_base_url(key: &str, url: Option<&str>, insecure: bool, faults: &mut Faults) {
    let Some(url) = url else { return };
    faults.check_url(key, url, insecure);
    faults.check(!url.contains(['?', '@']), key, "must have neither a query nor credentials");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_settings_are_refused_with_their_names() {
        let mut faults = Faults::default();
        ApnsConfig { sandbox: true, ..ApnsConfig::default() }.validate(false, &mut faults);
        let (key_file, url) = (Some("key.p8".into()), Some("https://a.org/?b".to_owned()));
        ApnsConfig { key_file, url, ..ApnsConfig::default() }.validate(false, &mut faults);
        let project_id = Some("a/b".to_owned());
        FcmConfig { project_id, ..FcmConfig::default() }.validate(false, &mut faults);
        let keys: Vec<_> = faults.iter().map(|fault| fault.key.replace("push.", "")).collect();
        let expected = "`apns.key_file` `apns.key_id` `apns.team_id` `apns.topic` `apns.url` \
                        `fcm.service_account_file` `fcm.project_id`";
        assert_eq!(keys.join(" "), expected);
    }
}
