//! A program that names every public item of the released version, with its type.
//!
//! It must always compile, so that programs written against that version compile too. A released
//! name that was renamed stays as a deprecated alias. Items that a release adds are added here.
//!
//! A function is named after the path of the item that it uses: `log_log_open` calls
//! `log::Log::open`.

#![allow(
    dead_code,
    deprecated,
    missing_docs,
    clippy::all,
    unused_imports,
    reason = "nothing here is called"
)]

use std::future::Future;

use switchboard_engine::*;

const _: u16 = ALL_DEVICES;
fn ack_literal(device: DeviceId, epoch: u64, up_to_seq: u64, seqs: Vec<u64>) -> Ack {
    Ack { device, epoch, up_to_seq, seqs }
}
fn acked_literal(status: Status, ack_floor: u64, removed: u32) -> Acked {
    Acked { status, ack_floor, removed }
}
fn apply_error_variants(value: &ApplyError) -> bool {
    matches!(
        value,
        ApplyError::OutOfOrder { at: _, applied: _, .. }
            | ApplyError::IndexTooHigh { index: _, .. }
            | ApplyError::Malformed { at: _, source: _, .. }
    )
}
fn begin_moves_literal(placement_version: u64, moves: Vec<ReplicaMove>) -> BeginMoves {
    BeginMoves { placement_version, moves }
}
fn body_error_variants(value: &BodyError) -> bool {
    matches!(
        value,
        BodyError::Io { doing: _, path: _, source: _, .. }
            | BodyError::Damaged { path: _, offset: _, reason: _, .. }
            | BodyError::TooMany { dir: _, .. }
    )
}
fn checkpoint_error_is_disk_full(this: &CheckpointError) -> bool {
    CheckpointError::is_disk_full(this)
}
fn checkpoint_error_variants(value: &CheckpointError) -> bool {
    matches!(
        value,
        CheckpointError::Empty
            | CheckpointError::Ended
            | CheckpointError::Message(_)
            | CheckpointError::Bodies(_)
            | CheckpointError::Write(_)
            | CheckpointError::Log(_)
    )
}
fn checkpoint_meta_literal(at: LogId, membership: Option<(LogId, bytes::Bytes)>) -> CheckpointMeta {
    CheckpointMeta { at, membership }
}
fn claim_literal(
    device: DeviceId,
    gateway_id: u32,
    incarnation: u64,
    connection_id: u64,
    push_token: bytes::Bytes,
) -> Claim {
    Claim { device, gateway_id, incarnation, connection_id, push_token }
}
fn claimed_literal(
    status: Status,
    epoch: u64,
    connected_at_ms: u64,
    replaced: Option<Session>,
    tail: u64,
    backlog: u64,
    evicted_device: u16,
) -> Claimed {
    Claimed { status, epoch, connected_at_ms, replaced, tail, backlog, evicted_device }
}
fn clock_unix_ms<T: Clock + ?Sized>(this: &T) -> u64 {
    T::unix_ms(this)
}
fn clock_monotonic<T: Clock + ?Sized>(this: &T) -> std::time::Duration {
    T::monotonic(this)
}
fn cluster_info_literal(cluster_id: [u8; 16], shards: u32) -> ClusterInfo {
    ClusterInfo { cluster_id, shards }
}
fn command_check(this: &Command) -> Result<(), Status> {
    Command::check(this)
}
fn command_encoded_len(this: &Command) -> usize {
    Command::encoded_len(this)
}
fn command_variants(value: &Command) -> bool {
    matches!(
        value,
        Command::Init(_)
            | Command::SetRules(_)
            | Command::Claim(_)
            | Command::Release(_)
            | Command::Unregister(_)
            | Command::Sweep(_)
            | Command::Enqueue(_)
            | Command::Ack(_)
            | Command::Purge(_)
            | Command::Tick
            | Command::InitCluster(_)
            | Command::SetNode(_)
            | Command::RegisterGateway(_)
            | Command::EndIncarnation(_)
            | Command::RaiseFormat(_)
            | Command::SetNodeState(_)
            | Command::SetPlacement(_)
            | Command::BeginMoves(_)
            | Command::NoteMove(_)
            | Command::EndMove(_)
            | Command::ReadmitNode(_)
    )
}
fn decode_error_variants(value: &DecodeError) -> bool {
    matches!(
        value,
        DecodeError::CutOff { at: _, .. }
            | DecodeError::Version { what: _, found: _, known: _, .. }
            | DecodeError::Tag { what: _, tag: _, at: _, .. }
            | DecodeError::Range { what: _, at: _, .. }
            | DecodeError::LeftOver { at: _, left: _, .. }
    )
}
fn device_id_new(user: impl Into<bytes::Bytes>, device: u16) -> DeviceId {
    DeviceId::new(user, device)
}
fn device_id_is_valid(this: &DeviceId) -> bool {
    DeviceId::is_valid(this)
}
fn device_id_literal(user: bytes::Bytes, device: u16) -> DeviceId {
    DeviceId { user, device }
}
fn end_incarnation_literal(gateway_id: u32, incarnation: u64) -> EndIncarnation {
    EndIncarnation { gateway_id, incarnation }
}
fn end_move_literal(shard: u32, id: u64, end: MoveEnd) -> EndMove {
    EndMove { shard, id, end }
}
fn enqueue_literal(
    to_user: bytes::Bytes,
    to_device: u16,
    message_id: [u8; 16],
    from: DeviceId,
    ttl_ms: u64,
    kind: MessageKind,
    body: bytes::Bytes,
) -> Enqueue {
    Enqueue { to_user, to_device, message_id, from, ttl_ms, kind, body }
}
fn enqueued_literal(
    status: Status,
    stored: smallvec::SmallVec<[Stored; 1]>,
    sessions: smallvec::SmallVec<[Session; 1]>,
    enqueued_at_ms: u64,
    expires_at_ms: u64,
    dropped: u32,
) -> Enqueued {
    Enqueued { status, stored, sessions, enqueued_at_ms, expires_at_ms, dropped }
}
fn entry_builder_new(stamp_ms: u64) -> EntryBuilder {
    EntryBuilder::new(stamp_ms)
}
fn entry_builder_with_room(stamp_ms: u64, bytes: usize) -> EntryBuilder {
    EntryBuilder::with_room(stamp_ms, bytes)
}
fn entry_builder_push(this: &mut EntryBuilder, command: &Command) -> Result<(), PushError> {
    EntryBuilder::push(this, command)
}
fn entry_builder_len(this: &EntryBuilder) -> usize {
    EntryBuilder::len(this)
}
fn entry_builder_is_empty(this: &EntryBuilder) -> bool {
    EntryBuilder::is_empty(this)
}
fn entry_builder_bytes(this: &EntryBuilder) -> usize {
    EntryBuilder::bytes(this)
}
fn entry_builder_finish(this: EntryBuilder) -> bytes::Bytes {
    EntryBuilder::finish(this)
}
fn entry_payload_variants(value: &EntryPayload) -> bool {
    matches!(value, EntryPayload::Blank | EntryPayload::Commands(_) | EntryPayload::Membership(_))
}
fn entry_reader_new(payload: bytes::Bytes) -> Result<EntryReader, DecodeError> {
    EntryReader::new(payload)
}
fn entry_reader_stamp_ms(this: &EntryReader) -> u64 {
    EntryReader::stamp_ms(this)
}
fn entry_reader_len(this: &EntryReader) -> usize {
    EntryReader::len(this)
}
fn entry_reader_is_empty(this: &EntryReader) -> bool {
    EntryReader::is_empty(this)
}
fn export_error_variants(value: &ExportError) -> bool {
    matches!(value, ExportError::Message(_) | ExportError::Write(_))
}
fn export_header_literal(
    at: Option<LogId>,
    membership: Option<(LogId, bytes::Bytes)>,
    generation: u8,
) -> ExportHeader {
    ExportHeader { at, membership, generation }
}
const _: u32 = FORMAT_NEWEST;
const _: u32 = FORMAT_OLDEST;
fn fetch_error_variants(value: &FetchError) -> bool {
    matches!(
        value,
        FetchError::Log(_)
            | FetchError::Bodies(_)
            | FetchError::Record { seq: _, source: _, .. }
            | FetchError::Gone { seq: _, .. }
    )
}
const _: Formats = Formats::OF_THIS_BUILD;
fn formats_reads(this: Formats, active: u32) -> bool {
    Formats::reads(this, active)
}
fn formats_literal(oldest: u32, newest: u32) -> Formats {
    Formats { oldest, newest }
}
fn gateway_info_literal(
    gateway_id: u32,
    incarnation: u64,
    name: String,
    address: String,
    kind: GatewayKind,
    live: bool,
    registered_at_ms: u64,
) -> GatewayInfo {
    GatewayInfo { gateway_id, incarnation, name, address, kind, live, registered_at_ms }
}
fn gateway_kind_variants(value: &GatewayKind) -> bool {
    matches!(value, GatewayKind::Gateway | GatewayKind::Chat)
}
type ReleasedGroupId = GroupId;
fn import_error_variants(value: &ImportError) -> bool {
    matches!(
        value,
        ImportError::Load(_)
            | ImportError::Record { seq: _, .. }
            | ImportError::Behind { at: _, applied: _, .. }
            | ImportError::Generation { found: _, asked: _, .. }
            | ImportError::Checkpoint(_)
    )
}
fn init_literal(generation: u8, dedup_key: [u8; 16], rules: Rules) -> Init {
    Init { generation, dedup_key, rules }
}
fn init_cluster_literal(cluster_id: [u8; 16], shards: u32, generation: u8) -> InitCluster {
    InitCluster { cluster_id, shards, generation }
}
fn located_literal(
    sessions: smallvec::SmallVec<[Session; 1]>,
    devices: smallvec::SmallVec<[u16; 4]>,
) -> Located {
    Located { sessions, devices }
}
fn located_one_variants(value: &LocatedOne) -> bool {
    matches!(value, LocatedOne::Primary(_) | LocatedOne::Several(_))
}
fn log_id_new(term: u64, index: u64) -> LogId {
    LogId::new(term, index)
}
fn log_id_literal(term: u64, index: u64) -> LogId {
    LogId { term, index }
}
const _: GroupId = META_GROUP;
fn mailbox_stat_literal(
    messages: u64,
    bytes: u64,
    oldest_at_ms: u64,
    ack_floor: u64,
    tail: u64,
) -> MailboxStat {
    MailboxStat { messages, bytes, oldest_at_ms, ack_floor, tail }
}
fn manual_clock_at_unix_ms(unix_ms: u64) -> ManualClock {
    ManualClock::at_unix_ms(unix_ms)
}
fn manual_clock_advance(this: &ManualClock, by: std::time::Duration) {
    ManualClock::advance(this, by)
}
fn manual_clock_set_unix_ms(this: &ManualClock, unix_ms: u64) {
    ManualClock::set_unix_ms(this, unix_ms)
}
fn message_kind_variants(value: &MessageKind) -> bool {
    matches!(value, MessageKind::Content | MessageKind::Receipt)
}
fn meta_state_cluster(this: &MetaState) -> Option<ClusterInfo> {
    MetaState::cluster(this)
}
fn meta_state_shards(this: &MetaState) -> u32 {
    MetaState::shards(this)
}
fn meta_state_version(this: &MetaState) -> u64 {
    MetaState::version(this)
}
fn meta_state_format(this: &MetaState) -> u32 {
    MetaState::format(this)
}
fn meta_state_placement(this: &MetaState) -> &Placement {
    MetaState::placement(this)
}
fn meta_state_nodes(this: &MetaState) -> impl Iterator<Item = &NodeInfo> {
    MetaState::nodes(this)
}
fn meta_state_gateways(this: &MetaState) -> impl Iterator<Item = &GatewayInfo> {
    MetaState::gateways(this)
}
fn meta_state_gateway(this: &MetaState, gateway_id: u32) -> Option<&GatewayInfo> {
    MetaState::gateway(this, gateway_id)
}
fn meta_state_has_ended(this: &MetaState, gateway_id: u32, incarnation: u64) -> bool {
    MetaState::has_ended(this, gateway_id, incarnation)
}
fn meta_state_is_live(this: &MetaState, gateway_id: u32, incarnation: u64) -> bool {
    MetaState::is_live(this, gateway_id, incarnation)
}
fn move_literal(
    id: u64,
    replica: ReplicaMove,
    step: MoveStep,
    aborting: bool,
    begun_at_ms: u64,
    stepped_at_ms: u64,
    stalled: String,
) -> Move {
    Move { id, replica, step, aborting, begun_at_ms, stepped_at_ms, stalled }
}
fn move_end_variants(value: &MoveEnd) -> bool {
    matches!(value, MoveEnd::Abort | MoveEnd::Aborted | MoveEnd::Done)
}
fn move_step_variants(value: &MoveStep) -> bool {
    matches!(
        value,
        MoveStep::Waiting
            | MoveStep::CatchingUp
            | MoveStep::Changing
            | MoveStep::HandingOver
            | MoveStep::Removing
    )
}
fn node_info_literal(node_id: u64, address: String, disk_id: [u8; 16]) -> NodeInfo {
    NodeInfo { node_id, address, disk_id }
}
fn node_role_literal(state: NodeState, zone: String) -> NodeRole {
    NodeRole { state, zone }
}
fn node_state_variants(value: &NodeState) -> bool {
    matches!(value, NodeState::Active | NodeState::Draining | NodeState::Removed)
}
fn note_move_literal(shard: u32, id: u64, step: MoveStep, stalled: String) -> NoteMove {
    NoteMove { shard, id, step, stalled }
}
fn options_literal(
    rules: Rules,
    log: log::LogOptions,
    checkpoint_bytes: u64,
    clock: std::sync::Arc<dyn Clock>,
    files: std::sync::Arc<dyn fs::Files>,
) -> Options {
    Options { rules, log, checkpoint_bytes, clock, files }
}
const _: u16 = PRIMARY_DEVICE;
fn page_literal(messages: Vec<StoredMessage>, more: bool, tail: u64) -> Page {
    Page { messages, more, tail }
}
fn placement_version(this: &Placement) -> u64 {
    Placement::version(this)
}
fn placement_role(this: &Placement, node_id: u64) -> NodeRole {
    Placement::role(this, node_id)
}
fn placement_replicas(this: &Placement, shard: u32) -> Option<&[u64]> {
    Placement::replicas(this, shard)
}
fn placement_move_of(this: &Placement, shard: u32) -> Option<&Move> {
    Placement::move_of(this, shard)
}
fn placement_moves(this: &Placement) -> impl Iterator<Item = &Move> {
    Placement::moves(this)
}
fn placement_returning(this: &Placement) -> impl Iterator<Item = (u64, [u8; 16])> {
    Placement::returning(this)
}
fn placement_is_returning(this: &Placement, node_id: u64) -> bool {
    Placement::is_returning(this, node_id)
}
fn placement_names(this: &Placement, shard: u32, node_id: u64) -> bool {
    Placement::names(this, shard, node_id)
}
fn placement_shards_on(this: &Placement, node_id: u64) -> Vec<u32> {
    Placement::shards_on(this, node_id)
}
const _: Position = Position::NONE;
fn position_new(generation: u8, index: u64, place: u16) -> Option<Position> {
    Position::new(generation, index, place)
}
fn position_try_from_u64(value: u64) -> Option<Position> {
    Position::try_from_u64(value)
}
fn position_clamped(value: u64) -> Position {
    Position::clamped(value)
}
fn position_generation(this: Position) -> u8 {
    Position::generation(this)
}
fn position_index(this: Position) -> u64 {
    Position::index(this)
}
fn position_place(this: Position) -> u16 {
    Position::place(this)
}
fn position_get(this: Position) -> u64 {
    Position::get(this)
}
fn position_is_none(this: Position) -> bool {
    Position::is_none(this)
}
fn purge_literal(device: DeviceId, reason: bytes::Bytes) -> Purge {
    Purge { device, reason }
}
fn purged_literal(status: Status, messages: u64, bytes: u64) -> Purged {
    Purged { status, messages, bytes }
}
fn push_error_variants(value: &PushError) -> bool {
    matches!(value, PushError::Full | PushError::Refused(_))
}
fn raise_format_literal(to: u32) -> RaiseFormat {
    RaiseFormat { to }
}
fn readmit_node_literal(node_id: u64, disk_id: [u8; 16], is_forgotten: bool) -> ReadmitNode {
    ReadmitNode { node_id, disk_id, is_forgotten }
}
fn register_gateway_literal(name: String, address: String, kind: GatewayKind) -> RegisterGateway {
    RegisterGateway { name, address, kind }
}
fn registered_literal(status: Status, gateway_id: u32, incarnation: u64) -> Registered {
    Registered { status, gateway_id, incarnation }
}
fn release_literal(device: DeviceId, epoch: u64) -> Release {
    Release { device, epoch }
}
fn released_literal(status: Status, session: Option<Session>) -> Released {
    Released { status, session }
}
fn replica_move_literal(shard: u32, from: u64, to: u64) -> ReplicaMove {
    ReplicaMove { shard, from, to }
}
fn reply_variants(value: &Reply) -> bool {
    matches!(
        value,
        Reply::Done(_)
            | Reply::Claimed(_)
            | Reply::Released(_)
            | Reply::Unregistered(_)
            | Reply::Swept(_)
            | Reply::Enqueued(_)
            | Reply::Acked(_)
            | Reply::Purged(_)
            | Reply::Registered(_)
            | Reply::Ended(_)
    )
}
fn restoration_literal(
    generation: u8,
    membership: bytes::Bytes,
    cluster_id: [u8; 16],
) -> Restoration {
    Restoration { generation, membership, cluster_id }
}
fn rules_is_valid(this: &Rules) -> bool {
    Rules::is_valid(this)
}
fn rules_literal(
    mailbox_messages_max: u32,
    mailbox_bytes_max: u64,
    devices_max: u16,
    device_idle_ms: u64,
    ttl_ms_max: u64,
    dedup_horizon_ms: u64,
    dedup_ids_max: u32,
    drop_oldest: bool,
) -> Rules {
    Rules {
        mailbox_messages_max,
        mailbox_bytes_max,
        devices_max,
        device_idle_ms,
        ttl_ms_max,
        dedup_horizon_ms,
        dedup_ids_max,
        drop_oldest,
    }
}
fn section_error_variants(value: &SectionError) -> bool {
    matches!(
        value,
        SectionError::Io { at: _, source: _, .. }
            | SectionError::Magic { what: _, .. }
            | SectionError::Version { what: _, found: _, .. }
            | SectionError::Damaged { at: _, reason: _, .. }
    )
}
fn session_literal(
    device: DeviceId,
    gateway_id: u32,
    incarnation: u64,
    connection_id: u64,
    epoch: u64,
    connected_at_ms: u64,
) -> Session {
    Session { device, gateway_id, incarnation, connection_id, epoch, connected_at_ms }
}
fn session_record_of(this: &SessionRecord, user: &bytes::Bytes, device: u16) -> Session {
    SessionRecord::of(this, user, device)
}
fn session_record_literal(
    gateway_id: u32,
    incarnation: u64,
    connection_id: u64,
    epoch: u64,
    connected_at_ms: u64,
) -> SessionRecord {
    SessionRecord { gateway_id, incarnation, connection_id, epoch, connected_at_ms }
}
fn set_node_literal(node_id: u64, address: String, disk_id: [u8; 16]) -> SetNode {
    SetNode { node_id, address, disk_id }
}
fn set_node_state_literal(node_id: u64, state: NodeState, zone: String) -> SetNodeState {
    SetNodeState { node_id, state, zone }
}
fn set_placement_literal(shard: u32, replicas: Vec<u64>) -> SetPlacement {
    SetPlacement { shard, replicas }
}
fn shard_checkpoint(this: &Shard) -> Result<LogId, CheckpointError> {
    Shard::checkpoint(this)
}
fn shard_export(this: &Shard, out: &mut dyn std::io::Write) -> Result<(), ExportError> {
    Shard::export(this, out)
}
fn shard_fetch(
    this: &Shard,
    device: &DeviceId,
    after_seq: u64,
    messages_max: usize,
    bytes_max: usize,
) -> Result<Page, FetchError> {
    Shard::fetch(this, device, after_seq, messages_max, bytes_max)
}
fn shard_end(this: &Shard) {
    Shard::end(this)
}
fn shard_forget(
    files: &std::sync::Arc<dyn fs::Files>,
    data_dir: &std::path::Path,
    group: GroupId,
) -> std::io::Result<()> {
    Shard::forget(files, data_dir, group)
}
fn shard_read_export_header(input: &mut dyn std::io::Read) -> Result<ExportHeader, ImportError> {
    Shard::read_export_header(input)
}
fn shard_verify_export(
    group: GroupId,
    input: &mut dyn std::io::Read,
) -> Result<(ExportHeader, ShardStats), ImportError> {
    Shard::verify_export(group, input)
}
fn shard_import(this: &Shard, input: &mut dyn std::io::Read) -> Result<(), ImportError> {
    Shard::import(this, input)
}
fn shard_restore(
    this: &Shard,
    input: &mut dyn std::io::Read,
    restoration: &Restoration,
) -> Result<(), ImportError> {
    Shard::restore(this, input, restoration)
}
fn shard_open(
    log: log::Log,
    files: std::sync::Arc<dyn fs::Files>,
    data_dir: &std::path::Path,
    group: GroupId,
    options: ShardOptions,
) -> Result<Shard, ShardOpenError> {
    Shard::open(log, files, data_dir, group, options)
}
fn shard_apply(this: &Shard, at: LogId, payload: &EntryPayload) -> Result<Vec<Reply>, ApplyError> {
    Shard::apply(this, at, payload)
}
fn shard_group(this: &Shard) -> GroupId {
    Shard::group(this)
}
fn shard_applied(this: &Shard) -> Option<LogId> {
    Shard::applied(this)
}
fn shard_membership(this: &Shard) -> Option<(LogId, bytes::Bytes)> {
    Shard::membership(this)
}
fn shard_log_time_ms(this: &Shard) -> u64 {
    Shard::log_time_ms(this)
}
fn shard_is_initialized(this: &Shard) -> bool {
    Shard::is_initialized(this)
}
fn shard_rules(this: &Shard) -> Rules {
    Shard::rules(this)
}
fn shard_locate(this: &Shard, user: &[u8]) -> Located {
    Shard::locate(this, user)
}
fn shard_locate_batch(this: &Shard, users: &[&[u8]]) -> Vec<Located> {
    Shard::locate_batch(this, users)
}
fn shard_locate_each(this: &Shard, users: &[&[u8]], found: impl FnMut(LocatedOne)) {
    Shard::locate_each(this, users, found)
}
fn shard_session(this: &Shard, user: &[u8], device: u16) -> Option<SessionRecord> {
    Shard::session(this, user, device)
}
fn shard_sessions_batch(this: &Shard, users: &[&[u8]], out: &mut Vec<Option<SessionRecord>>) {
    Shard::sessions_batch(this, users, out)
}
fn shard_push_token(this: &Shard, device: &DeviceId) -> Option<bytes::Bytes> {
    Shard::push_token(this, device)
}
fn shard_stat(this: &Shard, device: &DeviceId) -> MailboxStat {
    Shard::stat(this, device)
}
fn shard_meta<R>(this: &Shard, look: impl FnOnce(&MetaState) -> R) -> R {
    Shard::meta(this, look)
}
fn shard_stats(this: &Shard) -> ShardStats {
    Shard::stats(this)
}
fn shard_next_due_ms(this: &Shard) -> Option<u64> {
    Shard::next_due_ms(this)
}
fn shard_state_hash(this: &Shard) -> (LogId, u128) {
    Shard::state_hash(this)
}
fn shard_checkpoint_meta(this: &Shard) -> Option<CheckpointMeta> {
    Shard::checkpoint_meta(this)
}
fn shard_open_error_variants(value: &ShardOpenError) -> bool {
    matches!(
        value,
        ShardOpenError::Directory { dir: _, source: _, .. }
            | ShardOpenError::Checkpoint { path: _, source: _, .. }
            | ShardOpenError::CheckpointMissing { group: _, at: _, dir: _, .. }
            | ShardOpenError::Gap { group: _, needed: _, first: _, .. }
            | ShardOpenError::Missing { group: _, needed: _, committed: _, .. }
            | ShardOpenError::Log(_)
            | ShardOpenError::Apply(_)
            | ShardOpenError::Bodies(_)
    )
}
fn shard_options_literal(purge_after_checkpoint: bool) -> ShardOptions {
    ShardOptions { purge_after_checkpoint }
}
fn shard_stats_literal(
    users: u64,
    sessions: u64,
    messages: u64,
    message_bytes: u64,
    dedup_ids: u64,
    dedup_horizon_ms: u64,
    log_time_ms: u64,
) -> ShardStats {
    ShardStats {
        users,
        sessions,
        messages,
        message_bytes,
        dedup_ids,
        dedup_horizon_ms,
        log_time_ms,
    }
}
fn status_variants(value: &Status) -> bool {
    matches!(
        value,
        Status::Ok
            | Status::Duplicate
            | Status::Fenced
            | Status::MailboxFull
            | Status::TooLarge
            | Status::Invalid
            | Status::UnknownGateway
            | Status::Overloaded
            | Status::Unavailable
    )
}
fn store_open(dir: impl AsRef<std::path::Path>, options: Options) -> Result<Store, StoreOpenError> {
    Store::open(dir, options)
}
fn store_claim(
    this: &Store,
    device: &DeviceId,
    gateway: u32,
    connection: u64,
) -> Result<Claimed, StoreError> {
    Store::claim(this, device, gateway, connection)
}
fn store_release(this: &Store, device: &DeviceId, epoch: u64) -> Result<bool, StoreError> {
    Store::release(this, device, epoch)
}
fn store_unregister(this: &Store, device: &DeviceId) -> Result<Unregistered, StoreError> {
    Store::unregister(this, device)
}
fn store_enqueue(this: &Store, items: &[Enqueue]) -> Result<Vec<Enqueued>, StoreError> {
    Store::enqueue(this, items)
}
fn store_ack(this: &Store, device: &DeviceId, up_to_seq: u64) -> Result<Acked, StoreError> {
    Store::ack(this, device, up_to_seq)
}
fn store_ack_fenced(
    this: &Store,
    device: &DeviceId,
    epoch: u64,
    up_to_seq: u64,
    seqs: &[u64],
) -> Result<Acked, StoreError> {
    Store::ack_fenced(this, device, epoch, up_to_seq, seqs)
}
fn store_ack_batch(this: &Store, items: &[Ack]) -> Result<Vec<Acked>, StoreError> {
    Store::ack_batch(this, items)
}
fn store_purge(this: &Store, device: &DeviceId, reason: &str) -> Result<Purged, StoreError> {
    Store::purge(this, device, reason)
}
fn store_set_rules(this: &Store, rules: Rules) -> Result<(), StoreError> {
    Store::set_rules(this, rules)
}
fn store_fetch(
    this: &Store,
    device: &DeviceId,
    after_seq: u64,
    messages_max: usize,
) -> Result<Page, StoreError> {
    Store::fetch(this, device, after_seq, messages_max)
}
fn store_locate(this: &Store, user: &[u8]) -> Located {
    Store::locate(this, user)
}
fn store_locate_batch(this: &Store, users: &[&[u8]]) -> Vec<Located> {
    Store::locate_batch(this, users)
}
fn store_session(this: &Store, user: &[u8], device: u16) -> Option<SessionRecord> {
    Store::session(this, user, device)
}
fn store_sessions_batch(this: &Store, users: &[&[u8]], out: &mut Vec<Option<SessionRecord>>) {
    Store::sessions_batch(this, users, out)
}
fn store_stat(this: &Store, device: &DeviceId) -> Result<MailboxStat, StoreError> {
    Store::stat(this, device)
}
fn store_stats(this: &Store) -> ShardStats {
    Store::stats(this)
}
fn store_state_hash(this: &Store) -> (LogId, u128) {
    Store::state_hash(this)
}
fn store_checkpoint(this: &Store) -> Result<(), StoreError> {
    Store::checkpoint(this)
}
fn store_error_variants(value: &StoreError) -> bool {
    matches!(
        value,
        StoreError::Refused { status: _, .. }
            | StoreError::Append(_)
            | StoreError::Apply(_)
            | StoreError::Fetch(_)
            | StoreError::Checkpoint(_)
            | StoreError::Closed
    )
}
fn store_open_error_variants(value: &StoreOpenError) -> bool {
    matches!(
        value,
        StoreOpenError::Log(_)
            | StoreOpenError::Shard(_)
            | StoreOpenError::Append(_)
            | StoreOpenError::Random(_)
            | StoreOpenError::Rules
            | StoreOpenError::Begin(_)
    )
}
fn stored_literal(device: u16, seq: u64, prev_seq: u64, status: Status) -> Stored {
    Stored { device, seq, prev_seq, status }
}
fn stored_message_literal(
    message_id: [u8; 16],
    from: DeviceId,
    seq: u64,
    prev_seq: u64,
    enqueued_at_ms: u64,
    expires_at_ms: u64,
    kind: MessageKind,
    body: bytes::Bytes,
) -> StoredMessage {
    StoredMessage { message_id, from, seq, prev_seq, enqueued_at_ms, expires_at_ms, kind, body }
}
fn sweep_literal(gateway_id: u32, up_to_incarnation: u64, cursor: u32, sessions_max: u32) -> Sweep {
    Sweep { gateway_id, up_to_incarnation, cursor, sessions_max }
}
fn swept_literal(status: Status, sessions: u32, next_cursor: Option<u32>) -> Swept {
    Swept { status, sessions, next_cursor }
}
fn system_clock_new() -> SystemClock {
    SystemClock::new()
}
fn unregister_literal(device: DeviceId) -> Unregister {
    Unregister { device }
}
fn unregistered_literal(status: Status, session: Option<Session>, messages: u64) -> Unregistered {
    Unregistered { status, session, messages }
}
fn backup_backup_error_variants(value: &backup::BackupError) -> bool {
    matches!(
        value,
        backup::BackupError::Sections(_)
            | backup::BackupError::Content { at: _, source: _, .. }
            | backup::BackupError::Order { at: _, reason: _, .. }
    )
}
fn backup_backup_reader_new<'a>(
    input: &'a mut dyn std::io::Read,
) -> Result<backup::BackupReader<'a>, backup::BackupError> {
    backup::BackupReader::new(input)
}
fn backup_backup_reader_manifest<'s, 'a>(
    this: &'s backup::BackupReader<'a>,
) -> &'s backup::Manifest {
    backup::BackupReader::manifest(this)
}
fn backup_backup_reader_at<'s, 'a>(this: &'s backup::BackupReader<'a>) -> u64 {
    backup::BackupReader::at(this)
}
fn backup_backup_reader_next_part<'s, 'a>(
    this: &'s mut backup::BackupReader<'a>,
) -> Result<Option<backup::PartReader<'s, 'a>>, backup::BackupError> {
    backup::BackupReader::next_part(this)
}
fn backup_backup_writer_new<'a>(
    out: &'a mut dyn std::io::Write,
    manifest: &backup::Manifest,
) -> std::io::Result<backup::BackupWriter<'a>> {
    backup::BackupWriter::new(out, manifest)
}
fn backup_backup_writer_begin<'s, 'a>(
    this: &'s mut backup::BackupWriter<'a>,
    part: &backup::Part,
) -> std::io::Result<()> {
    backup::BackupWriter::begin(this, part)
}
fn backup_backup_writer_bytes<'s, 'a>(
    this: &'s mut backup::BackupWriter<'a>,
    bytes: &[u8],
) -> std::io::Result<()> {
    backup::BackupWriter::bytes(this, bytes)
}
fn backup_backup_writer_end<'s, 'a>(this: &'s mut backup::BackupWriter<'a>) -> std::io::Result<()> {
    backup::BackupWriter::end(this)
}
fn backup_backup_writer_finish<'a>(this: backup::BackupWriter<'a>) -> std::io::Result<()> {
    backup::BackupWriter::finish(this)
}
fn backup_manifest_literal(
    cluster_id: [u8; 16],
    shards: u32,
    created_at_ms: u64,
    made_by: String,
) -> backup::Manifest {
    backup::Manifest { cluster_id, shards, created_at_ms, made_by }
}
fn backup_part_literal(group: GroupId, at: LogId, generation: u8) -> backup::Part {
    backup::Part { group, at, generation }
}
fn backup_part_reader_part(this: &backup::PartReader<'_, '_>) -> backup::Part {
    backup::PartReader::part(this)
}
fn backup_part_reader_finish(this: backup::PartReader<'_, '_>) -> Result<(), backup::BackupError> {
    backup::PartReader::finish(this)
}
fn backup_part_reader_take_failure(
    this: &mut backup::PartReader<'_, '_>,
) -> Option<backup::BackupError> {
    backup::PartReader::take_failure(this)
}
fn backup_part_reader_at(this: &backup::PartReader<'_, '_>) -> u64 {
    backup::PartReader::at(this)
}
fn command_decoded_command_literal(
    command: Command,
    record: Option<command::RecordRef>,
) -> command::DecodedCommand {
    command::DecodedCommand { command, record }
}
const _: usize = command::ENTRY_HEAD_BYTES;
fn command_record_head_split(
    record: bytes::Bytes,
) -> Result<(command::RecordHead, bytes::Bytes), DecodeError> {
    command::RecordHead::split(record)
}
fn command_record_head_literal(
    kind: MessageKind,
    message_id: [u8; 16],
    from: DeviceId,
) -> command::RecordHead {
    command::RecordHead { kind, message_id, from }
}
fn command_record_ref_literal(offset: u32, len: u32, crc: u32) -> command::RecordRef {
    command::RecordRef { offset, len, crc }
}
const _: usize = fs::DIRECT_ALIGN_BYTES;
fn fs_file_handle_read_at<T: fs::FileHandle + ?Sized>(
    this: &T,
    bytes: &mut [u8],
    offset: u64,
) -> std::io::Result<usize> {
    T::read_at(this, bytes, offset)
}
fn fs_file_handle_write_at<T: fs::FileHandle + ?Sized>(
    this: &T,
    bytes: &[u8],
    offset: u64,
) -> std::io::Result<()> {
    T::write_at(this, bytes, offset)
}
fn fs_file_handle_sync_data<T: fs::FileHandle + ?Sized>(this: &T) -> std::io::Result<()> {
    T::sync_data(this)
}
fn fs_file_handle_write_durable<T: fs::FileHandle + ?Sized>(
    this: &T,
    bytes: &[u8],
    offset: u64,
) -> std::io::Result<()> {
    T::write_durable(this, bytes, offset)
}
fn fs_file_handle_size<T: fs::FileHandle + ?Sized>(this: &T) -> std::io::Result<u64> {
    T::size(this)
}
fn fs_file_handle_set_size<T: fs::FileHandle + ?Sized>(this: &T, size: u64) -> std::io::Result<()> {
    T::set_size(this, size)
}
fn fs_file_handle_map<T: fs::FileHandle + ?Sized>(this: &T) -> std::io::Result<bytes::Bytes> {
    T::map(this)
}
fn fs_file_lock_new(held: impl Send + Sync + 'static) -> fs::FileLock {
    fs::FileLock::new(held)
}
fn fs_files_create_dir_all<T: fs::Files + ?Sized>(
    this: &T,
    dir: &std::path::Path,
) -> std::io::Result<()> {
    T::create_dir_all(this, dir)
}
fn fs_files_list<T: fs::Files + ?Sized>(
    this: &T,
    dir: &std::path::Path,
) -> std::io::Result<Vec<String>> {
    T::list(this, dir)
}
fn fs_files_open<T: fs::Files + ?Sized>(
    this: &T,
    path: &std::path::Path,
    mode: fs::OpenMode,
) -> std::io::Result<std::sync::Arc<dyn fs::FileHandle>> {
    T::open(this, path, mode)
}
fn fs_files_rename<T: fs::Files + ?Sized>(
    this: &T,
    from: &std::path::Path,
    to: &std::path::Path,
) -> std::io::Result<()> {
    T::rename(this, from, to)
}
fn fs_files_remove<T: fs::Files + ?Sized>(this: &T, path: &std::path::Path) -> std::io::Result<()> {
    T::remove(this, path)
}
fn fs_files_sync_dir<T: fs::Files + ?Sized>(
    this: &T,
    dir: &std::path::Path,
) -> std::io::Result<()> {
    T::sync_dir(this, dir)
}
fn fs_files_lock<T: fs::Files + ?Sized>(
    this: &T,
    path: &std::path::Path,
) -> std::io::Result<fs::FileLock> {
    T::lock(this, path)
}
fn fs_files_space_free<T: fs::Files + ?Sized>(
    this: &T,
    dir: &std::path::Path,
) -> std::io::Result<u64> {
    T::space_free(this, dir)
}
fn fs_files_fill_random<T: fs::Files + ?Sized>(this: &T, bytes: &mut [u8]) -> std::io::Result<()> {
    T::fill_random(this, bytes)
}
fn fs_open_mode_variants(value: &fs::OpenMode) -> bool {
    matches!(
        value,
        fs::OpenMode::Read
            | fs::OpenMode::Write
            | fs::OpenMode::CreateNew
            | fs::OpenMode::WriteDirect
    )
}
fn call_fs_is_direct_aligned(bytes: &[u8], offset: u64) -> bool {
    fs::is_direct_aligned(bytes, offset)
}
fn call_fs_read_whole(
    files: &dyn fs::Files,
    path: &std::path::Path,
    bytes_max: usize,
) -> std::io::Result<Vec<u8>> {
    fs::read_whole(files, path, bytes_max)
}
fn fs_sim_random_new(seed: u64) -> fs::sim::Random {
    fs::sim::Random::new(seed)
}
fn fs_sim_random_next(this: &mut fs::sim::Random) -> u64 {
    fs::sim::Random::next(this)
}
fn fs_sim_random_below(this: &mut fs::sim::Random, bound: u64) -> u64 {
    fs::sim::Random::below(this, bound)
}
fn fs_sim_random_one_in(this: &mut fs::sim::Random, times: u64) -> bool {
    fs::sim::Random::one_in(this, times)
}
const _: usize = fs::sim::SECTOR_BYTES;
fn fs_sim_sim_files_new(seed: u64) -> fs::sim::SimFiles {
    fs::sim::SimFiles::new(seed)
}
fn fs_sim_sim_files_operations(this: &fs::sim::SimFiles) -> u64 {
    fs::sim::SimFiles::operations(this)
}
fn fs_sim_sim_files_crash_at(this: &fs::sim::SimFiles, operation: u64) {
    fs::sim::SimFiles::crash_at(this, operation)
}
fn fs_sim_sim_files_watch(
    this: &fs::sim::SimFiles,
    watch: impl FnMut(&fs::sim::Touch<'_>) -> bool + Send + 'static,
) {
    fs::sim::SimFiles::watch(this, watch)
}
fn fs_sim_sim_files_fail_sync_at(this: &fs::sim::SimFiles, operation: u64) {
    fs::sim::SimFiles::fail_sync_at(this, operation)
}
fn fs_sim_sim_files_fail_write_at(this: &fs::sim::SimFiles, operation: u64) {
    fs::sim::SimFiles::fail_write_at(this, operation)
}
fn fs_sim_sim_files_set_capacity(this: &fs::sim::SimFiles, bytes: Option<u64>) {
    fs::sim::SimFiles::set_capacity(this, bytes)
}
fn fs_sim_sim_files_used(this: &fs::sim::SimFiles) -> u64 {
    fs::sim::SimFiles::used(this)
}
fn fs_sim_sim_files_is_down(this: &fs::sim::SimFiles) -> bool {
    fs::sim::SimFiles::is_down(this)
}
fn fs_sim_sim_files_power_cut(this: &fs::sim::SimFiles) {
    fs::sim::SimFiles::power_cut(this)
}
fn fs_sim_sim_files_kill(this: &fs::sim::SimFiles) {
    fs::sim::SimFiles::kill(this)
}
fn fs_sim_sim_files_flip(this: &fs::sim::SimFiles, path: &std::path::Path, offset: u64, mask: u8) {
    fs::sim::SimFiles::flip(this, path, offset, mask)
}
fn fs_sim_sim_files_content(this: &fs::sim::SimFiles, path: &std::path::Path) -> Option<Vec<u8>> {
    fs::sim::SimFiles::content(this, path)
}
fn fs_sim_sim_files_paths(this: &fs::sim::SimFiles) -> Vec<std::path::PathBuf> {
    fs::sim::SimFiles::paths(this)
}
fn fs_sim_touch_literal<'a>(
    kind: fs::sim::TouchKind,
    path: &'a std::path::Path,
    to: Option<&'a std::path::Path>,
    offset: u64,
    bytes: &'a [u8],
) -> fs::sim::Touch<'a> {
    fs::sim::Touch { kind, path, to, offset, bytes }
}
fn fs_sim_touch_kind_variants(value: &fs::sim::TouchKind) -> bool {
    matches!(
        value,
        fs::sim::TouchKind::MakeDir
            | fs::sim::TouchKind::Create
            | fs::sim::TouchKind::Rename
            | fs::sim::TouchKind::Remove
            | fs::sim::TouchKind::Write
            | fs::sim::TouchKind::SetSize
            | fs::sim::TouchKind::Sync
            | fs::sim::TouchKind::SyncDir
    )
}
type ReleasedFsSimWatch = fs::sim::Watch;
fn call_fs_write_whole(
    files: &dyn fs::Files,
    dir: &std::path::Path,
    name: &str,
    bytes: &[u8],
) -> std::io::Result<()> {
    fs::write_whole(files, dir, name, bytes)
}
fn call_group_of_shard(shard: u32) -> GroupId {
    group_of_shard(shard)
}
fn call_is_valid_user(user: &[u8]) -> bool {
    is_valid_user(user)
}
const _: usize = limits::ACK_SEQS_MAX;
const _: usize = limits::ADDRESS_BYTES_MAX;
const _: usize = limits::BODY_BYTES_MAX;
const _: usize = limits::COMMAND_BYTES_MAX;
const _: u64 = limits::DAY_MS;
const _: usize = limits::DEDUP_BLOCK_IDS;
const _: u64 = limits::DEDUP_HORIZON_MS;
const _: u32 = limits::DEDUP_IDS_MAX;
const _: u32 = limits::DEDUP_SLICES;
const _: u64 = limits::DEDUP_SWEEP_ENTRY;
const _: u64 = limits::DEDUP_SWEEP_ID;
const _: u16 = limits::DEVICES_MAX;
const _: u64 = limits::DEVICE_IDLE_MS;
const _: usize = limits::ENTRY_BYTES_MAX;
const _: usize = limits::ENTRY_COMMANDS_MAX;
const _: u64 = limits::EXPIRY_MS_MAX;
const _: u64 = limits::EXPIRY_ROUND_MS;
const _: u64 = limits::EXPIRY_SLOT_MS;
const _: usize = limits::FETCH_BYTES_MAX;
const _: usize = limits::FETCH_MESSAGES_MAX;
const _: usize = limits::GATEWAYS_MAX;
const _: u8 = limits::GENERATION_MAX;
const _: usize = limits::ID_FILES_MAX;
const _: usize = limits::ID_FILE_SECTION_IDS;
const _: usize = limits::IMPORTS_MAX;
const _: usize = limits::LOAD_THREADS_MAX;
const _: u64 = limits::LOG_INDEX_MAX;
const _: u64 = limits::MAILBOX_BYTES_MAX;
const _: u32 = limits::MAILBOX_MESSAGES_MAX;
const _: u32 = limits::MAILBOX_RECEIPTS_DIVISOR;
const _: usize = limits::MESSAGE_ID_BYTES;
const _: usize = limits::NAME_BYTES_MAX;
const _: usize = limits::NODES_MAX;
const _: usize = limits::OLD_FILES_MAX;
const _: usize = limits::OLD_FILES_SMALL_MAX;
const _: u64 = limits::OLD_FILE_BYTES_MAX;
const _: u64 = limits::OLD_FILE_SMALL_BYTES;
const _: usize = limits::OLD_WRITE_BYTES;
const _: usize = limits::PUSH_TOKEN_BYTES_MAX;
const _: usize = limits::REASON_BYTES_MAX;
const _: usize = limits::RECORD_BYTES_MAX;
const _: usize = limits::RECORD_HEAD_BYTES_MAX;
const _: usize = limits::REPLAY_READ_BYTES;
const _: usize = limits::SECTION_BYTES_MAX;
const _: usize = limits::SESSION_GATEWAYS_MAX;
const _: u32 = limits::SHARDS_MAX;
const _: usize = limits::STALLED_BYTES_MAX;
const _: u64 = limits::STORE_CHECKPOINT_BYTES;
const _: u32 = limits::SWEEP_SESSIONS_MAX;
const _: u64 = limits::TTL_MS_MAX;
const _: usize = limits::USERS_SECTION_BYTES;
const _: usize = limits::USER_BUCKETS;
const _: usize = limits::USER_BYTES_MAX;
const _: usize = limits::USER_CHUNKS_MAX;
const _: usize = limits::ZONE_BYTES_MAX;
fn log_append_error_variants(value: &log::AppendError) -> bool {
    matches!(
        value,
        log::AppendError::Poisoned(_)
            | log::AppendError::Closed
            | log::AppendError::OutOfOrder { group: _, id: _, last: _, .. }
            | log::AppendError::TooLarge { group: _, bytes: _, bytes_max: _, .. }
            | log::AppendError::TooManyGroups { group: _, groups_max: _, .. }
            | log::AppendError::DiskFull { needed_bytes: _, free_bytes: _, .. }
            | log::AppendError::Stalled
            | log::AppendError::QueueFull { bytes: _, bytes_max: _, .. }
    )
}
type ReleasedLogDone = log::Done;
fn log_fault_literal(
    action: &'static str,
    path: std::path::PathBuf,
    error: std::sync::Arc<std::io::Error>,
) -> log::Fault {
    log::Fault { action, path, error }
}
fn log_group_state_literal(
    life: u32,
    vote: Option<bytes::Bytes>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    checkpoint: Option<LogId>,
    first: Option<u64>,
) -> log::GroupState {
    log::GroupState { life, vote, committed, purged, last, checkpoint, first }
}
fn log_log_open(
    files: std::sync::Arc<dyn fs::Files>,
    dir: &std::path::Path,
    options: log::LogOptions,
) -> Result<log::Log, log::LogOpenError> {
    log::Log::open(files, dir, options)
}
fn log_log_is_free(files: &dyn fs::Files, dir: &std::path::Path) -> bool {
    log::Log::is_free(files, dir)
}
fn log_log_disk_id(this: &log::Log) -> [u8; 16] {
    log::Log::disk_id(this)
}
fn log_log_groups(this: &log::Log) -> Vec<GroupId> {
    log::Log::groups(this)
}
fn log_log_group_state(this: &log::Log, group: GroupId) -> log::GroupState {
    log::Log::group_state(this, group)
}
fn log_log_append(this: &log::Log, records: Vec<log::Record>, done: log::Done) {
    log::Log::append(this, records, done)
}
fn log_log_append_wait(this: &log::Log, records: Vec<log::Record>) -> Result<(), log::AppendError> {
    log::Log::append_wait(this, records)
}
fn log_log_flush(this: &log::Log) -> Result<(), log::AppendError> {
    log::Log::flush(this)
}
fn log_log_step(this: &log::Log) -> log::LogStep {
    log::Log::step(this)
}
fn log_log_step_silence(this: &log::Log) {
    log::Log::step_silence(this)
}
fn log_log_log_id_at(this: &log::Log, group: GroupId, index: u64) -> Option<LogId> {
    log::Log::log_id_at(this, group, index)
}
fn log_log_read(
    this: &log::Log,
    group: GroupId,
    range: std::ops::Range<u64>,
    bytes_max: usize,
) -> Result<Vec<(LogId, EntryPayload)>, log::ReadError> {
    log::Log::read(this, group, range, bytes_max)
}
fn log_log_pin_entry(
    this: &log::Log,
    group: GroupId,
    index: u64,
) -> Result<log::PinnedEntry, log::ReadError> {
    log::Log::pin_entry(this, group, index)
}
fn log_log_retained_bytes(this: &log::Log, group: GroupId) -> u64 {
    log::Log::retained_bytes(this, group)
}
fn log_log_space(this: &log::Log) -> log::Space {
    log::Log::space(this)
}
fn log_log_stats(this: &log::Log) -> log::LogStats {
    log::Log::stats(this)
}
fn log_log_open_error_variants(value: &log::LogOpenError) -> bool {
    matches!(
        value,
        log::LogOpenError::Options { option: _, why: _, .. }
            | log::LogOpenError::InUse { dir: _, .. }
            | log::LogOpenError::Corrupt { dir: _, file: _, offset: _, what: _, .. }
            | log::LogOpenError::Missing { dir: _, file: _, what: _, .. }
            | log::LogOpenError::Version { file: _, found: _, known: _, .. }
            | log::LogOpenError::DiskId { dir: _, .. }
            | log::LogOpenError::Fault(_)
    )
}
fn log_log_options_literal(
    segment_bytes: u64,
    silence: std::time::Duration,
    recent_bytes_max: usize,
    queue_bytes_max: usize,
    reserve_bytes: u64,
    disk_id: Option<[u8; 16]>,
    writer: log::WriterMode,
    method: log::WriteMethod,
) -> log::LogOptions {
    log::LogOptions {
        segment_bytes,
        silence,
        recent_bytes_max,
        queue_bytes_max,
        reserve_bytes,
        disk_id,
        writer,
        method,
    }
}
fn log_log_place_literal(segment: u64, offset: u64) -> log::LogPlace {
    log::LogPlace { segment, offset }
}
fn log_log_stats_literal(
    segments: usize,
    bytes_total: u64,
    retired: usize,
    oldest: Option<log::OldestSegment>,
    newest: u64,
    queued_appends: usize,
    queued_bytes: u64,
    recent_bytes: usize,
    frames: u64,
    frame_bytes: u64,
    records: u64,
    writes_direct: bool,
    segments_opened: u64,
    space: log::Space,
    closed: bool,
    cut_at_open: Option<u64>,
) -> log::LogStats {
    log::LogStats {
        segments,
        bytes_total,
        retired,
        oldest,
        newest,
        queued_appends,
        queued_bytes,
        recent_bytes,
        frames,
        frame_bytes,
        records,
        writes_direct,
        segments_opened,
        space,
        closed,
        cut_at_open,
    }
}
fn log_log_step_variants(value: &log::LogStep) -> bool {
    matches!(
        value,
        log::LogStep::Wrote | log::LogStep::Idle | log::LogStep::Stalled | log::LogStep::Closed
    )
}
fn log_oldest_segment_literal(segment: u64, groups: Vec<GroupId>) -> log::OldestSegment {
    log::OldestSegment { segment, groups }
}
fn log_pinned_entry_log_id(this: &log::PinnedEntry) -> LogId {
    log::PinnedEntry::log_id(this)
}
fn log_pinned_entry_payload_len(this: &log::PinnedEntry) -> usize {
    log::PinnedEntry::payload_len(this)
}
fn log_pinned_entry_payload(this: &log::PinnedEntry) -> Result<EntryPayload, log::ReadError> {
    log::PinnedEntry::payload(this)
}
fn log_pinned_entry_payload_at(
    this: &log::PinnedEntry,
    offset: usize,
    len: usize,
) -> Result<bytes::Bytes, log::ReadError> {
    log::PinnedEntry::payload_at(this, offset, len)
}
fn log_pinned_entry_part(
    this: &log::PinnedEntry,
    offset: usize,
    len: usize,
    crc: u32,
) -> Result<bytes::Bytes, log::ReadError> {
    log::PinnedEntry::part(this, offset, len, crc)
}
fn log_read_error_variants(value: &log::ReadError) -> bool {
    matches!(
        value,
        log::ReadError::NoEntry { group: _, index: _, .. }
            | log::ReadError::OutOfBounds { offset: _, len: _, bytes: _, .. }
            | log::ReadError::Corrupt { file: _, offset: _, what: _, .. }
            | log::ReadError::Fault(_)
    )
}
fn log_record_variants(value: &log::Record) -> bool {
    matches!(
        value,
        log::Record::Entry { group: _, log_id: _, payload: _, .. }
            | log::Record::Vote { group: _, bytes: _, .. }
            | log::Record::Committed { group: _, log_id: _, .. }
            | log::Record::Truncate { group: _, after: _, .. }
            | log::Record::Purge { group: _, upto: _, .. }
            | log::Record::Checkpoint { group: _, at: _, .. }
            | log::Record::Drop { group: _, .. }
    )
}
fn log_space_has_room_for(this: &log::Space, bytes: u64) -> bool {
    log::Space::has_room_for(this, bytes)
}
fn log_space_literal(free_bytes: u64, reserve_bytes: u64, level: log::SpaceLevel) -> log::Space {
    log::Space { free_bytes, reserve_bytes, level }
}
fn log_space_level_variants(value: &log::SpaceLevel) -> bool {
    matches!(value, log::SpaceLevel::Ample | log::SpaceLevel::Reserve | log::SpaceLevel::Full)
}
fn log_write_method_variants(value: &log::WriteMethod) -> bool {
    matches!(value, log::WriteMethod::Auto | log::WriteMethod::Direct | log::WriteMethod::Buffered)
}
fn log_writer_mode_variants(value: &log::WriterMode) -> bool {
    matches!(value, log::WriterMode::Thread | log::WriterMode::Stepped)
}
fn log_inspect_frame_report_literal(
    place: log::LogPlace,
    is_header: bool,
    bytes: u64,
    durable: log::LogPlace,
    records: Vec<log::inspect::RecordReport>,
) -> log::inspect::FrameReport {
    log::inspect::FrameReport { place, is_header, bytes, durable, records }
}
fn log_inspect_log_report_literal(
    disk_id: Option<[u8; 16]>,
    segments: Vec<log::inspect::SegmentReport>,
    groups: Vec<(GroupId, log::GroupState)>,
    refused: Option<String>,
) -> log::inspect::LogReport {
    log::inspect::LogReport { disk_id, segments, groups, refused }
}
fn log_inspect_problem_literal(
    offset: u64,
    what: String,
    was_durable: bool,
) -> log::inspect::Problem {
    log::inspect::Problem { offset, what, was_durable }
}
fn log_inspect_record_report_literal(
    offset: u64,
    kind: &'static str,
    group: GroupId,
    life: u32,
    log_id: Option<LogId>,
    payload_bytes: u32,
) -> log::inspect::RecordReport {
    log::inspect::RecordReport { offset, kind, group, life, log_id, payload_bytes }
}
fn log_inspect_segment_report_literal(
    sequence: u64,
    file: String,
    bytes: u64,
    has_header: bool,
    frames: u64,
    records: u64,
    used_bytes: u64,
    durable: log::LogPlace,
    problems: Vec<log::inspect::Problem>,
) -> log::inspect::SegmentReport {
    log::inspect::SegmentReport {
        sequence,
        file,
        bytes,
        has_header,
        frames,
        records,
        used_bytes,
        durable,
        problems,
    }
}
fn call_log_inspect_frames(
    files: &dyn fs::Files,
    dir: &std::path::Path,
    sequence: Option<u64>,
    visit: &mut dyn FnMut(log::inspect::FrameReport),
) -> Result<Vec<log::inspect::SegmentReport>, log::Fault> {
    log::inspect::frames(files, dir, sequence, visit)
}
fn call_log_inspect_inspect(
    files: &dyn fs::Files,
    dir: &std::path::Path,
) -> Result<log::inspect::LogReport, log::Fault> {
    log::inspect::inspect(files, dir)
}
const _: u64 = log::limits::BLOCK_BYTES;
const _: usize = log::limits::FILL_BYTES;
const _: u64 = log::limits::FRAME_BYTES_MAX;
const _: u64 = log::limits::FULL_RETRY_MS;
const _: usize = log::limits::GROUPS_MAX;
const _: usize = log::limits::GROUP_STATE_BYTES_MAX;
const _: usize = log::limits::METHOD_TRIALS;
const _: usize = log::limits::METHOD_TRIAL_BYTES;
const _: u64 = log::limits::METHOD_TRIAL_MS;
const _: usize = log::limits::PAYLOAD_BYTES_MAX;
const _: usize = log::limits::QUEUE_BYTES_MAX;
const _: usize = log::limits::RECENT_BYTES_MAX;
const _: usize = log::limits::RECENT_ENTRIES_MAX;
const _: usize = log::limits::RECOVERY_AHEAD_MAX;
const _: usize = log::limits::RECOVERY_THREADS_MAX;
const _: u64 = log::limits::RESERVE_BYTES;
const _: usize = log::limits::SCAN_BYTES;
const _: u64 = log::limits::SEGMENT_BYTES;
const _: u64 = log::limits::SEGMENT_BYTES_MAX;
const _: u64 = log::limits::SEGMENT_BYTES_MIN;
const _: u64 = log::limits::SILENCE_MS;
const _: usize = log::limits::SPARES_MAX;
const _: usize = log::limits::VOTE_BYTES_MAX;
fn scrub_scrub_fault_literal(
    file: std::path::PathBuf,
    offset: u64,
    what: String,
) -> scrub::ScrubFault {
    scrub::ScrubFault { file, offset, what }
}
fn scrub_scrub_report_literal(
    files: usize,
    bytes: u64,
    faults: Vec<scrub::ScrubFault>,
) -> scrub::ScrubReport {
    scrub::ScrubReport { files, bytes, faults }
}
fn call_scrub_bytes(files: &dyn fs::Files, dir: &std::path::Path) -> Result<u64, log::Fault> {
    scrub::bytes(files, dir)
}
fn call_scrub_scrub(
    files: &dyn fs::Files,
    dir: &std::path::Path,
    threads: usize,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<scrub::ScrubReport, log::Fault> {
    scrub::scrub(files, dir, threads, progress)
}
fn types_with_traits_of_system_clock() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default>() {}
    has::<SystemClock>();
    has::<fs::RealFiles>();
}
fn types_with_traits_of_log_place() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default + Eq + Ord + PartialEq + PartialOrd>() {}
    has::<log::LogPlace>();
}
fn types_with_traits_of_rules() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default + Eq + PartialEq>() {}
    has::<MailboxStat>();
    has::<Rules>();
    has::<ShardOptions>();
    has::<ShardStats>();
    has::<log::WriteMethod>();
}
fn types_with_traits_of_move_step() {
    fn has<
        T: Clone
            + Copy
            + std::fmt::Debug
            + Default
            + Eq
            + std::hash::Hash
            + Ord
            + PartialEq
            + PartialOrd,
    >() {
    }
    has::<MoveStep>();
    has::<NodeState>();
}
fn types_with_traits_of_formats() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default + std::fmt::Display + Eq + PartialEq>() {}
    has::<Formats>();
}
fn types_with_traits_of_log_id() {
    fn has<
        T: Clone
            + Copy
            + std::fmt::Debug
            + Default
            + std::fmt::Display
            + Eq
            + std::hash::Hash
            + Ord
            + PartialEq
            + PartialOrd,
    >() {
    }
    has::<LogId>();
    has::<Position>();
}
fn types_with_traits_of_space_level() {
    fn has<T: Clone + Copy + std::fmt::Debug + Eq + Ord + PartialEq + PartialOrd>() {}
    has::<fs::sim::TouchKind>();
    has::<log::SpaceLevel>();
}
fn types_with_traits_of_init() {
    fn has<T: Clone + Copy + std::fmt::Debug + Eq + PartialEq>() {}
    has::<Acked>();
    has::<ClusterInfo>();
    has::<EndIncarnation>();
    has::<EndMove>();
    has::<Init>();
    has::<InitCluster>();
    has::<Purged>();
    has::<RaiseFormat>();
    has::<ReadmitNode>();
    has::<Registered>();
    has::<SessionRecord>();
    has::<Stored>();
    has::<Sweep>();
    has::<Swept>();
    has::<backup::Part>();
    has::<command::RecordRef>();
    has::<fs::OpenMode>();
    has::<log::LogStep>();
    has::<log::Space>();
    has::<log::WriterMode>();
}
fn types_with_traits_of_gateway_kind() {
    fn has<
        T: Clone + Copy + std::fmt::Debug + Eq + std::hash::Hash + Ord + PartialEq + PartialOrd,
    >() {
    }
    has::<GatewayKind>();
    has::<MoveEnd>();
    has::<ReplicaMove>();
}
fn types_with_traits_of_message_kind() {
    fn has<T: Clone + Copy + std::fmt::Debug + Eq + std::hash::Hash + PartialEq>() {}
    has::<MessageKind>();
    has::<Status>();
}
fn types_with_traits_of_push_error() {
    fn has<
        T: Clone + Copy + std::fmt::Debug + std::fmt::Display + Eq + std::error::Error + PartialEq,
    >() {
    }
    has::<PushError>();
}
fn types_with_traits_of_entry_reader() {
    fn has<T: Clone + std::fmt::Debug>() {}
    has::<EntryReader>();
    has::<fs::sim::Random>();
    has::<fs::sim::SimFiles>();
    has::<log::Log>();
}
fn types_with_traits_of_options() {
    fn has<T: Clone + std::fmt::Debug + Default>() {}
    has::<Options>();
    has::<log::LogOptions>();
}
fn types_with_traits_of_meta_state() {
    fn has<T: Clone + std::fmt::Debug + Default + Eq + PartialEq>() {}
    has::<MetaState>();
    has::<NodeRole>();
    has::<Page>();
    has::<Placement>();
    has::<log::GroupState>();
    has::<scrub::ScrubReport>();
}
fn types_with_traits_of_scrub_fault() {
    fn has<T: Clone + std::fmt::Debug + Eq + Ord + PartialEq + PartialOrd>() {}
    has::<scrub::ScrubFault>();
}
fn types_with_traits_of_command() {
    fn has<T: Clone + std::fmt::Debug + Eq + PartialEq>() {}
    has::<Ack>();
    has::<BeginMoves>();
    has::<CheckpointMeta>();
    has::<Claim>();
    has::<Claimed>();
    has::<Command>();
    has::<Enqueue>();
    has::<Enqueued>();
    has::<EntryPayload>();
    has::<ExportHeader>();
    has::<GatewayInfo>();
    has::<Located>();
    has::<LocatedOne>();
    has::<Move>();
    has::<NodeInfo>();
    has::<NoteMove>();
    has::<Purge>();
    has::<RegisterGateway>();
    has::<Release>();
    has::<Released>();
    has::<Reply>();
    has::<Restoration>();
    has::<Session>();
    has::<SetNode>();
    has::<SetNodeState>();
    has::<SetPlacement>();
    has::<StoredMessage>();
    has::<Unregister>();
    has::<Unregistered>();
    has::<backup::Manifest>();
    has::<command::DecodedCommand>();
    has::<command::RecordHead>();
    has::<log::LogStats>();
    has::<log::OldestSegment>();
    has::<log::Record>();
    has::<log::inspect::FrameReport>();
    has::<log::inspect::LogReport>();
    has::<log::inspect::Problem>();
    has::<log::inspect::RecordReport>();
    has::<log::inspect::SegmentReport>();
}
fn types_with_traits_of_device_id() {
    fn has<T: Clone + std::fmt::Debug + Eq + std::hash::Hash + Ord + PartialEq + PartialOrd>() {}
    has::<DeviceId>();
}
fn types_with_traits_of_decode_error() {
    fn has<T: Clone + std::fmt::Debug + std::fmt::Display + Eq + std::error::Error + PartialEq>() {}
    has::<DecodeError>();
}
fn types_with_traits_of_append_error() {
    fn has<T: Clone + std::fmt::Debug + std::fmt::Display + std::error::Error>() {}
    has::<log::AppendError>();
    has::<log::Fault>();
    has::<log::ReadError>();
}
fn types_with_traits_of_store() {
    fn has<T: std::fmt::Debug>() {}
    has::<EntryBuilder>();
    has::<Shard>();
    has::<Store>();
    has::<fs::FileLock>();
    has::<log::PinnedEntry>();
}
fn types_with_traits_of_manual_clock() {
    fn has<T: std::fmt::Debug + Default>() {}
    has::<ManualClock>();
}
fn types_with_traits_of_apply_error() {
    fn has<T: std::fmt::Debug + std::fmt::Display + Eq + std::error::Error + PartialEq>() {}
    has::<ApplyError>();
}
fn types_with_traits_of_store_error() {
    fn has<T: std::fmt::Debug + std::fmt::Display + std::error::Error>() {}
    has::<BodyError>();
    has::<CheckpointError>();
    has::<CheckpointLoadError>();
    has::<ExportError>();
    has::<FetchError>();
    has::<ImportError>();
    has::<SectionError>();
    has::<ShardOpenError>();
    has::<StoreError>();
    has::<StoreOpenError>();
    has::<backup::BackupError>();
    has::<log::LogOpenError>();
}

#[test]
fn programs_written_against_the_released_version_compile() {}
