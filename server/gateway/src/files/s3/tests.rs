//! The bucket against an imitation of S3 on loopback, with the quirks of real services.

use std::collections::{BTreeMap, HashMap};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use parking_lot::Mutex;

use super::*;

#[derive(Default)]
struct FakeS3 {
    objects: BTreeMap<String, Bytes>,
    /// Ignores `Range` and `If-None-Match`.
    is_simple: bool,
    refuses_conditions: bool,
    /// The method to refuse, the status, and the content of the error.
    refusal: Option<(Method, u16, &'static str)>,
    /// The authorization and the session token of the last request.
    credentials: String,
}

type SharedS3 = Arc<Mutex<FakeS3>>;

async fn serve(
    State(s3): State<SharedS3>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    body: Bytes,
) -> Response {
    let mut s3 = s3.lock();
    let query = uri.query().unwrap_or_default().replace("%2F", "/");
    let query: HashMap<_, _> = query.split('&').filter_map(|it| it.split_once('=')).collect();
    let header = |name: &str| headers.get(name).map_or("", |it| it.to_str().unwrap());
    let answer =
        |status, text: String| (StatusCode::from_u16(status).unwrap(), text).into_response();
    s3.credentials = format!("{} {}", header("authorization"), header("x-amz-security-token"));
    let key = uri.path().trim_start_matches("/chat/").to_owned();
    let is_conditional = !s3.is_simple && header("if-none-match") == "*";
    if let Some((_, status, error)) = s3.refusal.as_ref().filter(|it| it.0 == method) {
        return answer(*status, format!("<Error>{error}</Error>"));
    }
    if let Some(token) = query.get("WebIdentityToken") {
        return answer(
            200,
            format!(
                "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{}</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>for-{token}</SessionToken>\
             <Expiration>2001-01-01T00:00:00Z</Expiration></Credentials>\
             </AssumeRoleWithWebIdentityResult></R>",
                query["RoleArn"]
            ),
        );
    }
    if let Some(prefix) = query.get("prefix") {
        let listed = s3.objects.iter().filter(|it| it.0.starts_with(prefix)).map(|(key, data)| {
            let date = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>{}</Size>{date}</Contents>", data.len())
        });
        return answer(200, format!("<R>{}</R>", listed.collect::<String>()));
    }
    match (method.as_str(), s3.objects.get(&key).cloned()) {
        ("POST", _) => answer(501, "no bulk deletion".into()),
        ("PUT", _) if is_conditional && s3.refuses_conditions => answer(501, String::new()),
        ("PUT", Some(_)) if is_conditional => answer(412, String::new()),
        ("PUT", _) => {
            s3.objects.insert(key, body);
            ([("etag", "1")], "").into_response()
        }
        (_, None) => answer(404, "<Error><Code>NoSuchKey</Code></Error>".into()),
        ("DELETE", _) => {
            s3.objects.remove(&key);
            answer(204, String::new())
        }
        (_, Some(data)) if s3.is_simple || header("range").is_empty() => data.into_response(),
        (_, Some(data)) => {
            let (first, last) = header("range")[6..].split_once('-').unwrap();
            let [first, last] = [first, last].map(|it| it.parse::<usize>().unwrap());
            let last = last.min(data.len() - 1);
            if first > last {
                return answer(416, String::new());
            }
            let range = [("content-range", format!("bytes {first}-{last}/{}", data.len()))];
            (StatusCode::PARTIAL_CONTENT, range, data.slice(first..=last)).into_response()
        }
    }
}

struct TestBucket {
    s3: SharedS3,
    bucket: S3Bucket,
    credentials: tempfile::NamedTempFile,
}

impl TestBucket {
    /// `choose` gets the settings, the file with `credentials`, and the URL of the service.
    async fn start_with(
        s3: FakeS3,
        credentials: &str,
        choose: fn(&mut AttachmentsConfig, std::path::PathBuf, String),
    ) -> Self {
        let s3 = Arc::new(Mutex::new(s3));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, credentials).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let router = Router::new().fallback(serve).with_state(s3.clone());
        tokio::spawn(async { axum::serve(listener, router).await });
        let mut config = AttachmentsConfig { s3_bucket: "chat".into(), ..<_>::default() };
        choose(&mut config, file.path().to_owned(), url.clone());
        Self { s3, bucket: S3Bucket::new(&url, &config).unwrap(), credentials: file }
    }

    async fn start(s3: FakeS3) -> Self {
        Self::start_with(s3, "secret\n", |config, file, _| {
            config.s3_access_key_id = "id".into();
            config.s3_secret_file = Some(file);
        })
        .await
    }

    /// Returns the credentials that the next request has.
    async fn rotate(&self, content: &str) -> String {
        std::fs::write(&self.credentials, content).unwrap();
        self.bucket.read("a", 0..1).await.unwrap();
        self.s3.lock().credentials.clone()
    }
}

#[tokio::test]
async fn no_kind_of_service_replaces_an_object_or_needs_bulk_deletion() {
    for (is_simple, refuses_conditions) in [(false, false), (true, false), (false, true)] {
        let test =
            TestBucket::start(FakeS3 { is_simple, refuses_conditions, ..<_>::default() }).await;
        let bucket = &test.bucket;
        assert!(bucket.create("file/0", "first".into()).await.unwrap());
        assert!(!bucket.create("file/0", "other".into()).await.unwrap());
        assert_eq!(bucket.obeys_conditions().await.unwrap(), !is_simple && !refuses_conditions);
        for (range, expected) in [(0..2, "fi"), (3..9, "st"), (5..9, "")] {
            assert_eq!(bucket.read("file/0", range).await.unwrap().unwrap(), expected);
        }
        assert_eq!(bucket.read("file/1", 0..1).await.unwrap(), None);
        assert_eq!(bucket.list_objects("file").await.unwrap(), [("0".to_owned(), 5)]);
        bucket.delete("file").await.unwrap();
        bucket.check().await.unwrap();
        assert!(test.s3.lock().objects.is_empty());
    }
}

#[tokio::test]
async fn a_lasting_refusal_names_its_cause() {
    let test = TestBucket::start(FakeS3::default()).await;
    let region = "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>";
    for (method, status, error, cause) in [
        (Method::PUT, 400, region, Some("in the region eu-west-1: correct `s3_region`")),
        (Method::PUT, 301, "<Code>PermanentRedirect</Code>", Some("in another region")),
        (Method::PUT, 404, "<Code>NoSuchBucket</Code>", Some("create the bucket")),
        (Method::PUT, 403, "<Code>InvalidAccessKeyId</Code>", Some("credentials are wrong")),
        (Method::PUT, 403, "<Code>RequestTimeTooSkewed</Code>", Some("clock")),
        (Method::GET, 403, "<Code>AccessDenied</Code>", Some("the right s3:GetObject")),
        (Method::DELETE, 403, "<Code>AccessDenied</Code>", Some("the right s3:DeleteObject")),
        (Method::PUT, 400, "<Code>RequestTimeout</Code>", None),
        (Method::PUT, 503, "<Code>SlowDown</Code>", None),
    ] {
        test.s3.lock().refusal = Some((method, status, error));
        let error = test.bucket.check().await.unwrap_err();
        assert_eq!(error.kind() == ErrorKind::PermissionDenied, cause.is_some(), "{error}");
        assert!(error.to_string().contains(cause.unwrap_or_default()), "{error}");
    }
}

#[tokio::test]
async fn rotated_credentials_are_used_at_once_and_a_half_written_file_is_not() {
    let profile = |id: &str| {
        format!(
            "[other]\naws_session_token = wrong\n[default]\r\naws_access_key_id = {id}\r\n\
             aws_secret_access_key=s\naws_session_token = token-{id}==\n"
        )
    };
    let test = TestBucket::start_with(FakeS3::default(), &profile("old"), |config, file, _| {
        config.s3_credentials_file = Some(file);
    })
    .await;
    for content in [profile("new"), "[default]\naws_access_key_id = half".to_owned()] {
        let used = test.rotate(&content).await;
        assert!(used.contains("Credential=new/") && used.ends_with(" token-new=="), "{used}");
    }

    let test = TestBucket::start(FakeS3::default()).await;
    test.rotate("rotated\n").await;
    test.rotate("# a comment is no secret\n").await;
    let used = test.bucket.objects.credentials().get_credential().await.unwrap();
    assert_eq!(used.secret_key, "rotated");
}

#[tokio::test]
async fn a_web_identity_is_exchanged_at_the_configured_service() {
    let test = TestBucket::start_with(FakeS3::default(), "start", |config, file, url| {
        config.s3_web_identity_file = Some(file);
        config.s3_sts_url = Some(url);
        config.s3_role_arn = "role".into();
    })
    .await;
    test.s3.lock().refusal = Some((Method::POST, 400, "<Code>InvalidIdentityToken</Code>"));
    let error = test.bucket.check().await.unwrap_err().to_string();
    assert!(error.contains("InvalidIdentityToken; check `s3_web_identity_file`"), "{error}");
    test.s3.lock().refusal = None;
    let used = test.rotate("renewed").await;
    assert!(used.contains("Credential=role/") && used.ends_with(" for-renewed"), "{used}");
}
