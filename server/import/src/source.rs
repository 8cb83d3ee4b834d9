//! Reads the keys of one Redis database in batches. It uses only ordinary commands for reading,
//! because hosted servers often forbid `DUMP`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use switchboard_api::limits::{FIELDS_BYTES_MAX, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX};
use switchboard_api::v1::ValueKind;
use switchboard_engine::{Fields, SortedSet};
use switchboard_output::CommandError;
use switchboard_process::redis_protocol::RedisReply;

use crate::field_lifetimes::FieldLifetimeCheck;
use crate::info::SourceInfo;
use crate::limits::IMPORT_BATCH_KEYS_MAX;
use crate::note::NEVER_EXPIRES;
use crate::redis_client::{RedisAddress, RedisConnection};

/// Redis tells only the number of fields, so pipelines are planned with this size for each.
const ASSUMED_FIELD_BYTES: usize = 1_024;
/// More fields than this cannot have different names within [`FIELDS_BYTES_MAX`].
const FIELDS_MAX: usize = FIELDS_BYTES_MAX / 4;
/// The two lengths of an encoded field take at most this.
const FIELD_LENGTHS_BYTES: usize = 8;
/// A batch of an import ends with the key that brings its keys to this length.
const IMPORT_BATCH_KEY_BYTES: usize = 512 << 10;
/// A batch of an import ends with the value that reaches this total size.
const IMPORT_BATCH_BYTES: usize = 8 << 20;

/// A key of Redis, in the form in which the store takes it.
pub(crate) struct SourceValue {
    pub(crate) key: Bytes,
    pub(crate) kind: ValueKind,
    /// The data, cut so that each piece fits one write. A string has one piece, a deleted key none.
    pub(crate) pieces: Vec<Bytes>,
    /// The time that was left at `read_at`, or [`NEVER_EXPIRES`].
    pub(crate) ttl_ms: u64,
    pub(crate) read_at: Instant,
}

impl SourceValue {
    /// A key that is gone, and would otherwise have had `ttl_ms` left.
    pub(crate) fn deleted(key: Bytes, ttl_ms: u64) -> Self {
        Self { key, kind: ValueKind::String, pieces: Vec::new(), ttl_ms, read_at: Instant::now() }
    }

    /// The time that is left now and at least 1, or [`NEVER_EXPIRES`].
    pub(crate) fn time_left_ms(&self) -> u64 {
        match self.ttl_ms {
            NEVER_EXPIRES => NEVER_EXPIRES,
            ttl_ms => ttl_ms.saturating_sub(self.read_at.elapsed().as_millis() as u64).max(1),
        }
    }
}

/// A key as Redis has sent it.
struct RawSourceValue {
    key: Bytes,
    kind: ValueKind,
    strings: Vec<Vec<u8>>,
    ttl_ms: u64,
    read_at: Instant,
}

#[derive(Default)]
pub(crate) struct SourceBatch {
    pub(crate) values: Vec<SourceValue>,
    /// The keys that cannot be copied, each with the reason.
    pub(crate) failures: Vec<(Bytes, String)>,
}

/// A key passes through the three queues in their order.
pub(crate) struct RedisSource {
    connection: RedisConnection,
    field_check: FieldLifetimeCheck,
    /// `None` after the last page of `SCAN`.
    cursor: Option<Vec<u8>>,
    scanned: Vec<Bytes>,
    /// Keys with their kinds and their estimated sizes in bytes.
    measured: VecDeque<(Bytes, ValueKind, usize)>,
    /// Keys whose values and lifetimes are the next replies.
    requested: VecDeque<(Bytes, ValueKind)>,
}

impl RedisSource {
    pub(crate) async fn connect(
        address: &RedisAddress,
        drops_field_lifetimes: bool,
    ) -> Result<(Self, SourceInfo), CommandError> {
        let mut connection = Box::pin(RedisConnection::open(address)).await?;
        let info = check_server(&mut connection).await?;
        if let Some(database) = address.database.filter(|database| *database > 0) {
            connection.queue("SELECT", &[database.to_string().as_bytes()]);
            expect_strings("SELECT", connection.receive().await?)?;
        }
        let field_check = if drops_field_lifetimes {
            FieldLifetimeCheck::Off
        } else if info.has_expiring_fields(address.database.unwrap_or(0)) {
            FieldLifetimeCheck::Required
        } else {
            FieldLifetimeCheck::IfSupported
        };
        let source = Self {
            connection,
            field_check,
            cursor: Some(b"0".to_vec()),
            scanned: Vec::new(),
            measured: VecDeque::new(),
            requested: VecDeque::new(),
        };
        Ok((source, info))
    }

    /// Returns `None` at the end. A batch may be empty, and a key may come in a second batch.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<SourceBatch>, CommandError> {
        let mut batch = SourceBatch::default();
        if self.requested.is_empty() && self.measured.is_empty() {
            if self.scanned.is_empty() {
                let Some(cursor) = self.cursor.take() else { return Ok(None) };
                self.scan(&cursor).await?;
            }
            let typed = self.read_kinds(&mut batch).await?;
            self.measure(typed, &mut batch).await?;
        }
        if self.requested.is_empty() {
            self.request_values();
        }
        let mut values = self.read_values(&mut batch).await?;
        self.check_hashes(&mut values, &mut batch).await?;
        for RawSourceValue { key, kind, strings, ttl_ms, read_at } in values {
            match cut_into_pieces(kind, &strings) {
                Ok(pieces) => batch.values.push(SourceValue { key, kind, pieces, ttl_ms, read_at }),
                Err(reason) => batch.failures.push((key, reason)),
            }
        }
        Ok(Some(batch))
    }

    /// Tells for each of `values` whether Redis lacks its key. Call it before the first batch.
    pub(crate) async fn find_missing(
        &mut self,
        values: &[SourceValue],
    ) -> Result<Vec<bool>, CommandError> {
        for value in values {
            self.connection.queue("TYPE", &[&value.key[..]]);
        }
        let mut are_missing = Vec::new();
        for _ in values {
            let kind = expect_strings("TYPE", self.connection.receive().await?)?.concat();
            are_missing.push(kind == b"none");
        }
        Ok(are_missing)
    }

    /// How often each command has been called, if the server tells it. Call it before the first batch.
    pub(crate) async fn count_calls(
        &mut self,
    ) -> Result<Option<BTreeMap<String, u64>>, CommandError> {
        self.connection.queue("INFO", &[b"commandstats"]);
        let RedisReply::Strings(info) = self.connection.receive().await? else { return Ok(None) };
        let info = String::from_utf8_lossy(&info.concat()).into_owned();
        let calls = info.lines().filter_map(|line| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            Some((name.to_ascii_lowercase(), rest.split(',').next()?.parse().ok()?))
        });
        Ok(Some(BTreeMap::from_iter(calls)).filter(|calls| !calls.is_empty()))
    }

    /// Returns `None` if the server does not tell the setting. Call it before the first batch.
    pub(crate) async fn read_setting(
        &mut self,
        name: &str,
    ) -> Result<Option<String>, CommandError> {
        self.connection.queue("CONFIG", &[b"GET", name.as_bytes()]);
        match self.connection.receive().await? {
            RedisReply::Strings(pair) => {
                Ok(pair.get(1).map(|value| String::from_utf8_lossy(value).into_owned()))
            }
            other => describe_failure(other).map(|_| None),
        }
    }

    async fn scan(&mut self, cursor: &[u8]) -> Result<(), CommandError> {
        let count = IMPORT_BATCH_KEYS_MAX.to_string();
        self.connection.queue("SCAN", &[cursor, "COUNT".as_bytes(), count.as_bytes()]);
        let mut strings = expect_strings("SCAN", self.connection.receive().await?)?.into_iter();
        self.cursor = strings.next().filter(|next| next.as_slice() != b"0");
        self.scanned = strings.map(Bytes::from).collect();
        self.scanned.sort_unstable();
        self.scanned.dedup();
        Ok(())
    }

    async fn read_kinds(
        &mut self,
        batch: &mut SourceBatch,
    ) -> Result<Vec<(Bytes, ValueKind)>, CommandError> {
        let mut bytes = 0;
        let taken = self.scanned.iter().rev().take(IMPORT_BATCH_KEYS_MAX).take_while(|key| {
            let has_room = bytes < IMPORT_BATCH_KEY_BYTES;
            bytes += key.len();
            has_room
        });
        let first = self.scanned.len() - taken.count();
        let (keys, long_keys): (Vec<Bytes>, Vec<Bytes>) =
            self.scanned.drain(first..).partition(|key| key.len() <= VALUE_KEY_BYTES_MAX);
        for key in long_keys {
            let reason = format!("the key is longer than {VALUE_KEY_BYTES_MAX} bytes");
            batch.failures.push((key, reason));
        }
        for key in &keys {
            self.connection.queue("TYPE", &[&key[..]]);
        }
        let mut typed = Vec::new();
        for key in keys {
            let name = match self.connection.receive().await? {
                RedisReply::Strings(name) => name.concat(),
                other => {
                    batch.failures.push((key, describe_failure(other)?));
                    continue;
                }
            };
            match &*String::from_utf8_lossy(&name) {
                "none" => {}
                "string" => typed.push((key, ValueKind::String)),
                "hash" => typed.push((key, ValueKind::Hash)),
                "set" => typed.push((key, ValueKind::Set)),
                "zset" => typed.push((key, ValueKind::SortedSet)),
                other => batch.failures.push((key, format!("the store has no type `{other}`"))),
            }
        }
        Ok(typed)
    }

    /// Asks for the sizes first, because Redis serves no other client while it writes a reply.
    async fn measure(
        &mut self,
        typed: Vec<(Bytes, ValueKind)>,
        batch: &mut SourceBatch,
    ) -> Result<(), CommandError> {
        for (key, kind) in &typed {
            let command = match kind {
                ValueKind::String => "STRLEN",
                ValueKind::Hash => "HLEN",
                ValueKind::Set => "SCARD",
                ValueKind::SortedSet => "ZCARD",
            };
            self.connection.queue(command, &[&key[..]]);
        }
        for (key, kind) in typed {
            let (size_max, unit_bytes) = match kind {
                ValueKind::String => (VALUE_BYTES_MAX, 1),
                _ => (FIELDS_MAX, ASSUMED_FIELD_BYTES),
            };
            match self.connection.receive().await? {
                RedisReply::Integer(size) if (0..=size_max as i64).contains(&size) => {
                    self.measured.push_back((key, kind, size as usize * unit_bytes));
                }
                RedisReply::Integer(_) => batch.failures.push((key, too_large())),
                other => batch.failures.push((key, describe_failure(other)?)),
            }
        }
        Ok(())
    }

    /// Requests only a few values at a time, because Redis holds unread replies in memory.
    fn request_values(&mut self) {
        let mut bytes = 0;
        while bytes < IMPORT_BATCH_BYTES
            && let Some((key, kind, estimated_bytes)) = self.measured.pop_front()
        {
            match kind {
                ValueKind::String => self.connection.queue("GET", &[&key]),
                ValueKind::Hash => self.connection.queue("HGETALL", &[&key]),
                ValueKind::Set => self.connection.queue("SMEMBERS", &[&key]),
                ValueKind::SortedSet => {
                    self.connection.queue("ZRANGE", &[&key, b"0", b"-1", b"WITHSCORES"])
                }
            }
            // Applications often set the lifetime after the value, so it is also read afterwards.
            self.connection.queue("PTTL", &[&key[..]]);
            self.requested.push_back((key, kind));
            bytes += estimated_bytes;
        }
    }

    async fn read_values(
        &mut self,
        batch: &mut SourceBatch,
    ) -> Result<Vec<RawSourceValue>, CommandError> {
        let mut values = Vec::new();
        let mut bytes = 0;
        while bytes < IMPORT_BATCH_BYTES
            && let Some((key, kind)) = self.requested.pop_front()
        {
            let content = self.connection.receive().await?;
            let ttl = self.connection.receive().await?;
            match (content, ttl) {
                // The key has expired, or was deleted.
                (_, RedisReply::Integer(-2)) => {}
                (RedisReply::Strings(strings), _) if strings.is_empty() => {}
                (RedisReply::Strings(strings), RedisReply::Integer(ttl_ms)) => {
                    bytes += count_bytes(&strings);
                    let ttl_ms = u64::try_from(ttl_ms).unwrap_or(NEVER_EXPIRES);
                    let read_at = Instant::now();
                    values.push(RawSourceValue { key, kind, strings, ttl_ms, read_at });
                }
                (RedisReply::Strings(_), other) | (other, _) => {
                    batch.failures.push((key, describe_failure(other)?));
                }
            }
        }
        Ok(values)
    }

    /// Moves the hashes whose fields expire from `values` to the failures of `batch`.
    async fn check_hashes(
        &mut self,
        values: &mut Vec<RawSourceValue>,
        batch: &mut SourceBatch,
    ) -> Result<(), CommandError> {
        if self.field_check == FieldLifetimeCheck::Off {
            return Ok(());
        }
        let hashes = Vec::from_iter(values.extract_if(.., |value| value.kind == ValueKind::Hash));
        if !hashes.is_empty() {
            self.postpone_requested().await?;
        }
        for hash in &hashes {
            FieldLifetimeCheck::request(&mut self.connection, &hash.key, &hash.strings);
        }
        for hash in hashes {
            let reply = self.connection.receive().await?;
            match self.field_check.apply(hash.strings, reply) {
                Ok(strings) if strings.is_empty() => {}
                Ok(strings) => values.push(RawSourceValue { strings, ..hash }),
                Err(reason) => batch.failures.push((hash.key, reason)),
            }
        }
        Ok(())
    }

    /// Frees the connection for other commands. The values that did not fit the batch are dropped,
    /// and are requested again by their true sizes.
    async fn postpone_requested(&mut self) -> Result<(), CommandError> {
        while let Some((key, kind)) = self.requested.pop_front() {
            let bytes = match self.connection.receive().await? {
                RedisReply::Strings(strings) => count_bytes(&strings),
                _ => IMPORT_BATCH_BYTES,
            };
            let _ttl = self.connection.receive().await?;
            self.measured.push_front((key, kind, bytes));
        }
        Ok(())
    }
}

/// The memory that a reply takes.
fn count_bytes(strings: &[Vec<u8>]) -> usize {
    size_of_val(strings) + strings.iter().map(Vec::len).sum::<usize>()
}

/// Fails with the reason if the store cannot take the value.
fn cut_into_pieces(kind: ValueKind, strings: &[Vec<u8>]) -> Result<Vec<Bytes>, String> {
    let pairs = strings.as_chunks().0.iter().map(|[name, value]| (name, value));
    let fields: Fields = match kind {
        ValueKind::String => {
            let data = Bytes::from(strings.concat());
            return (data.len() <= VALUE_BYTES_MAX).then(|| vec![data]).ok_or_else(too_large);
        }
        ValueKind::Hash => pairs.collect(),
        ValueKind::SortedSet => {
            let members = pairs.map(|(name, score)| Some((name, parse_score(score)?)));
            members.collect::<Option<_>>().ok_or("Redis has sent a score that is not a number")?
        }
        ValueKind::Set => strings.iter().map(|member| (member, "")).collect(),
    };
    if fields.encoded_len() > FIELDS_BYTES_MAX {
        return Err(too_large());
    }
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    let mut piece_bytes = 0;
    for (name, value) in fields.iter() {
        let bytes = name.len() + value.len() + FIELD_LENGTHS_BYTES;
        if piece_bytes > 0 && piece_bytes + bytes > VALUE_BYTES_MAX {
            pieces.push(std::mem::take(&mut piece).into_iter().collect::<Fields>().encode());
            piece_bytes = 0;
        }
        piece.push((name, value));
        piece_bytes += bytes;
    }
    pieces.push(piece.into_iter().collect::<Fields>().encode());
    pieces
        .iter()
        .all(|piece| piece.len() <= VALUE_BYTES_MAX)
        .then_some(pieces)
        .ok_or_else(too_large)
}

fn parse_score(text: &[u8]) -> Option<[u8; 8]> {
    let score: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    (!score.is_nan()).then(|| SortedSet::encode_score(score))
}

/// Refuses a server that has only a part of the keys.
async fn check_server(connection: &mut RedisConnection) -> Result<SourceInfo, CommandError> {
    connection.queue("INFO", &[]);
    let info = match connection.receive().await? {
        RedisReply::Strings(info) => SourceInfo::new(&info.concat()),
        _ => SourceInfo::default(),
    };
    if info.is_cluster() {
        return Err(cluster_error());
    }
    if info.is_sentinel() {
        return Err(CommandError::new("the server in --from is a Sentinel, which has no keys")
            .with_help("give the address of the primary"));
    }
    Ok(info)
}

fn expect_strings(command: &str, reply: RedisReply) -> Result<Vec<Vec<u8>>, CommandError> {
    match reply {
        RedisReply::Strings(strings) => Ok(strings),
        other => Err(CommandError::new(format!("{command} failed: {}", describe_failure(other)?))),
    }
}

/// Says what is wrong with a reply. Fails if no other key can be read either.
fn describe_failure(reply: RedisReply) -> Result<String, CommandError> {
    match reply {
        RedisReply::Error(text) => match text.split(' ').next() {
            Some("MOVED" | "ASK" | "CLUSTERDOWN") => Err(cluster_error()),
            Some("NOAUTH") => Err(CommandError::new("Redis demands a password")
                .with_help("set REDISCLI_AUTH, or write redis://USER:PASSWORD@HOST in --from")),
            _ => Ok(format!("Redis answered: {text}")),
        },
        RedisReply::TooLarge => Ok(too_large()),
        _ => Ok("the reply of Redis has an unexpected type".to_owned()),
    }
}

fn cluster_error() -> CommandError {
    CommandError::new("the server in --from is a node of a Redis Cluster, which is not supported")
        .with_help("copy the cluster's keys to a single Redis, and import from that one")
}

fn too_large() -> String {
    format!(
        "too large: the limits are {VALUE_BYTES_MAX} bytes for a string or a field, and \
         {FIELDS_BYTES_MAX} for a hash, a set or a sorted set"
    )
}
