//! Loads a checkpoint with several threads.

use std::{panic::resume_unwind, thread};

use super::{DEDUP_INDEX, USER_COUNT};
use crate::{
    limits::{LOAD_THREADS_MAX, VALUES_SECTION_BYTES},
    log::GroupId,
    state::{
        BulkLoader, DecodedUser, ReplicatedState, UserDecodeContext, decode_dedup_index,
        decode_user_count, decode_users,
    },
    storage::{
        body_files::BodyFileUsage,
        id_files::IdFiles,
        sections::{SectionHead, SectionIndex},
        state_sections::{DEDUP, HEADER, StateLoadError, StateLoader, USERS},
        value_sections::{VALUES, decode_values, fill_values},
    },
    value::parallel::map_parts,
};

/// Returns the state, and how much of each body file it uses.
pub(super) fn load(
    index: &SectionIndex,
    group: GroupId,
    id_files: &IdFiles,
) -> Result<(ReplicatedState, BodyFileUsage), StateLoadError> {
    let (users, others): (Vec<SectionHead>, Vec<SectionHead>) =
        index.heads.iter().partition(|head| head.kind == USERS);
    let (values, others): (Vec<SectionHead>, Vec<SectionHead>) =
        others.iter().partition(|head| head.kind == VALUES);
    let mut loader = StateLoader::default();
    let mut user_count = None;
    let mut dedup_index = None;
    for head in &others {
        let at = head.offset as u64;
        let payload = index.payload(head)?;
        let invalid = |source| StateLoadError::Decode { at, source };
        if head.kind != HEADER {
            loader.state(at)?;
        }
        match head.kind {
            USER_COUNT if user_count.is_none() => {
                user_count = Some(decode_user_count(payload).map_err(invalid)?);
            }
            DEDUP_INDEX if dedup_index.is_none() => {
                dedup_index = Some(decode_dedup_index(payload).map_err(invalid)?);
            }
            DEDUP => {
                let reason = "a dedup table is allowed in exports only";
                return Err(StateLoadError::Inconsistent { at, reason });
            }
            kind => loader.add(at, kind, payload)?,
        }
    }
    let end = index.heads.last().map_or(0, |last| last.offset as u64);
    let inconsistent = |reason| StateLoadError::Inconsistent { at: end, reason };
    let dedup_index = dedup_index.ok_or(inconsistent("the dedup index is missing"))?;
    let user_count = user_count.ok_or(inconsistent("the user count is missing"))?;

    let state = loader.state(end)?;
    let (usage, dedup) = thread::scope(|scope| {
        let dedup = scope.spawn(|| id_files.load(dedup_index));
        let usage = load_users(index, &users, state);
        (usage, dedup.join().unwrap_or_else(|panic| resume_unwind(panic)))
    });
    let mut usage = usage?;
    let dedup = dedup?;
    usage.merge(&load_values(index, &values, state, end)?);
    if state.stats().users != user_count {
        return Err(inconsistent("the number of users differs from the user count"));
    }
    Ok((loader.finish(group, end, dedup)?, usage))
}

fn load_values(
    index: &SectionIndex,
    sections: &[SectionHead],
    state: &ReplicatedState,
    end: u64,
) -> Result<BodyFileUsage, StateLoadError> {
    let parts = map_parts(sections.len(), VALUES_SECTION_BYTES / 256, |part| {
        let mut records = Vec::new();
        let mut usage = BodyFileUsage::default();
        for head in &sections[part] {
            let at = head.offset as u64;
            let payload = index.payload(head)?;
            decode_values(state, &mut records, at, payload, |len, location, _| {
                usage.add_value(location, len);
                Ok::<_, StateLoadError>(location)
            })?;
        }
        Ok::<_, StateLoadError>((records, usage))
    });
    let mut parts = parts.into_iter();
    let (mut records, mut usage) = parts.next().transpose()?.unwrap_or_default();
    for part in parts {
        let (more_records, more_usage) = part?;
        records.extend(more_records);
        usage.merge(&more_usage);
    }
    fill_values(state, records, end)?;
    Ok(usage)
}

fn load_users(
    index: &SectionIndex,
    sections: &[SectionHead],
    state: &ReplicatedState,
) -> Result<BodyFileUsage, StateLoadError> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let threads = threads.min(LOAD_THREADS_MAX).min(sections.len()).max(1);
    // Each thread takes neighbouring sections, because two threads contend when they add users to
    // the same bucket.
    let mut shares = sections.chunks(sections.len().div_ceil(threads).max(1));
    let load = |share: &[SectionHead]| load_sections(index, share, state);
    thread::scope(|scope| {
        let own_share = shares.next().unwrap_or(&[]);
        let workers: Vec<_> = shares.map(|share| scope.spawn(move || load(share))).collect();
        let mut usage = load(own_share)?;
        for worker in workers {
            usage.merge(&worker.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(usage)
    })
}

fn load_sections(
    index: &SectionIndex,
    sections: &[SectionHead],
    state: &ReplicatedState,
) -> Result<BodyFileUsage, StateLoadError> {
    let mut usage = BodyFileUsage::default();
    let mut loader = state.bulk_load();
    for head in sections {
        load_section(index, head, state, &mut loader, &mut usage)?;
    }
    let at = sections.last().map_or(0, |last| last.offset as u64);
    let duplicate = StateLoadError::Inconsistent { at, reason: "a user occurs twice" };
    if loader.finish() { Ok(usage) } else { Err(duplicate) }
}

fn load_section(
    index: &SectionIndex,
    head: &SectionHead,
    state: &ReplicatedState,
    loader: &mut BulkLoader<'_>,
    usage: &mut BodyFileUsage,
) -> Result<(), StateLoadError> {
    let at = head.offset as u64;
    let expected =
        UserDecodeContext { has_locations: true, last_position: state.header().last_position() };
    let decoded = decode_users(&index.payload(head)?, expected, |name, user| match user {
        DecodedUser::Online(session) => loader.add_session(name, session),
        DecodedUser::Other(user) => {
            // A checkpoint has no location for an expired message.
            usage.add_user(user, 0);
            loader.add_user(name, user);
        }
    });
    decoded.map_err(|source| StateLoadError::Decode { at, source })
}
