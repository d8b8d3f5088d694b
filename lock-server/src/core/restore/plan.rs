//! Turns the sources, the operator's request and the members' answers into a new cluster's initial state and view, or
//! into a refusal.
//!
//! The numbered rules are in the parent module. Under rule 2, the new cluster waits for the old leases to expire before
//! it opens a session. Under rule 3, that wait is paused while the members that have not joined could form another
//! cluster.

use std::time::Duration;

use rsm::{MemberId, Slot, StateMachine};

use crate::core::machine::{Machine, Op};
use crate::core::restore::members::{conflict, initial_slots, shares_address};
use crate::core::restore::other_clusters::{Answer, against_restore};
use crate::core::restore::sources::{Inheritance, Source, inherit};
use crate::core::restore::tokens::{TokenChoice, choose_starting_op};

/// Minimum wait for a cluster that needs other members. Without a wait, nothing would hold back its sessions.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Maximum number of parked locks listed in the warning, so that it stays one readable line.
const PARKED_NAMES_MAX: usize = 10;

/// What the operator requested through flags and settings.
pub(crate) struct Request {
    /// Name of the new cluster.
    pub(crate) name: String,
    /// The members in `--cluster`, from [`Slot::before_restore`].
    pub(crate) configured: Vec<Slot>,
    pub(crate) adds_members: bool,
    pub(crate) max_lease: Duration,
    /// 0 without `--token-floor`.
    pub(crate) token_floor: u64,
    pub(crate) small_tokens: bool,
    pub(crate) clock_tokens: bool,
    /// The member's setting, which stands in for the old cluster's kind of tokens if no source reveals it.
    pub(crate) wants_clock_tokens: bool,
    /// This host's current time, in µs since 1970.
    pub(crate) now_us: u64,
}

/// The new cluster, and what the operator must know about it.
pub(crate) struct Plan {
    /// The initial state, including the wait from rule 2.
    pub(crate) machine: Machine,
    /// Last op of that state. All fencing tokens are greater.
    pub(crate) op: u64,
    /// This member, and the members of view 1 that rule 3 waits for. Empty with `--no-add-members`.
    pub(crate) members: Vec<Slot>,
    /// Whether a majority of these members may not be enough, because each list needs its own majority.
    pub(crate) lists_differ: bool,
    /// Name of the source with the newest state, or a phrase saying that there is none.
    pub(crate) origin: String,
    /// One line for each source that has a state of the cluster.
    pub(crate) source_lines: String,
    /// The old cluster's members. Empty if no source lists them.
    pub(crate) stored_members: Vec<Slot>,
    /// Whether only a backup file lists them, so that they may have changed since.
    pub(crate) has_members_of_backup: bool,
    /// Whether the new cluster uses none of their addresses, in which case rule 3 does not cover them.
    pub(crate) has_moved: bool,
    /// When the newest state was current, in µs since 1970. `None` if no source records it.
    pub(crate) state_time_us: Option<u64>,
    pub(crate) warnings: Vec<Warning>,
}

/// Why nothing is restored.
pub(crate) enum Refusal {
    /// This member's cluster is active, and the restore would replace it (rule 4).
    StillServes(Answer),
    /// The state or the tokens cannot be continued. The message gives the cause and the fix.
    Unusable(String),
    /// Two clusters among the sources have these conflicting versions of one member, so rule 3 cannot tell which host
    /// to wait for. Each version comes with the name of a source that contains it.
    Conflict(Box<[(Slot, String); 2]>),
}

/// A risk that the operator must check.
pub(crate) enum Warning {
    /// A message about a source that is incomplete or was left out.
    Source(String),
    /// How many parked locks are dropped, and the first few names.
    ParkedLocks { count: usize, names: Vec<String> },
    /// A message about tokens that are higher than the operator may expect.
    TokenJump(String),
    /// A source lists this member, but its address is not configured.
    NotConfigured {
        old: Slot,
        /// Whether the new cluster has a member at that address.
        is_added: bool,
        /// Whether the source belongs to another cluster that shares no address with the new one.
        is_unrelated: bool,
    },
    /// The configuration lists this member, but the old cluster does not.
    NotStored(MemberId),
    /// A source from another cluster has these members, and not all of them are configured.
    ForeignMembers(Vec<Slot>),
    /// No source lists the most recent members, so rule 3 relies on the configuration alone.
    UnknownMembers,
    /// The old cluster had other members, and rule 3 does not apply.
    ServesAlone,
}

/// Decides what the restore creates. `answers` come from the configured addresses.
pub(crate) fn plan(mut sources: Vec<Source>, request: &Request, answers: &[Answer]) -> Result<Plan, Refusal> {
    let clusters: Vec<_> = sources.iter().filter_map(|source| source.cluster).collect();
    if let Some(answer) = against_restore(&request.name, &clusters, answers) {
        return Err(Refusal::StillServes(answer.clone()));
    }

    let old = inherit(&mut sources).map_err(Refusal::Unusable)?;
    let origin = old.newest.map_or("an empty state", |index| &sources[index].name).to_owned();
    let (last_old_op, token_jump) = choose_tokens(&sources, &old, request)?;
    let members = choose_members(&sources, &old, request)?;

    let mut warnings: Vec<_> = old.warnings.iter().cloned().map(Warning::Source).collect();
    warnings.extend(parked_locks(&old.machine));
    warnings.extend(token_jump.map(Warning::TokenJump));
    warnings.extend(member_warnings(&old, request, &members));
    let lists_differ = lists_differ(&old, &request.configured, &members);
    let has_moved = !old.members.is_empty() && !shares_address(&request.configured, &old.members);
    let state_time_us = old.newest.and_then(|index| state_time_us(&sources[index], &old.machine, request.now_us));

    // Clients of the old cluster rely on their locks until their leases expire (rule 2).
    let mut wait = request.max_lease.max(old.longest_lease);
    // Rule 3 can hold back sessions only while a wait remains, so the wait must not be zero.
    if members.len() > 1 {
        wait = wait.max(WAIT_MIN);
    }
    let restored = old.machine.into_restored(last_old_op, wait);
    let mut machine = restored.map_err(|problem| Refusal::Unusable(format!("{origin}: {problem}")))?;

    // The first op fixes the kind of tokens, which a view would otherwise take from the old state.
    let op = machine.applied_op() + 1;
    // `Some` makes fencing tokens follow wall-clock time, and `None` lets them count ops. The floor can be 0, because
    // `into_restored` has already raised the tokens above `last_old_op`.
    let floor = if request.small_tokens { None } else { Some(0) };
    machine.apply(op, &Op::EnableLevel10 { floor }.encode());

    Ok(Plan {
        machine,
        op,
        members,
        lists_differ,
        origin,
        source_lines: old.report,
        stored_members: old.members,
        has_members_of_backup: old.has_members_of_backup,
        has_moved,
        state_time_us,
        warnings,
    })
}

/// Returns the op after which the new cluster begins, and perhaps a warning.
fn choose_tokens(sources: &[Source], old: &Inheritance, request: &Request) -> Result<(u64, Option<String>), Refusal> {
    let known: Vec<_> = sources.iter().map(|source| source.token).collect();
    // A cluster's first op fixes its kind of tokens, so a state without ops does not reveal it.
    let had_clock_tokens =
        if old.machine.applied_op() > 0 { old.machine.has_clock_tokens() } else { request.wants_clock_tokens };
    let choice = TokenChoice {
        floor: request.token_floor,
        is_small: request.small_tokens,
        is_undecided: !had_clock_tokens && !request.small_tokens && !request.clock_tokens,
    };
    choose_starting_op(&known, choice, request.now_us).map_err(Refusal::Unusable)
}

/// Returns [`Plan::members`].
fn choose_members(sources: &[Source], old: &Inheritance, request: &Request) -> Result<Vec<Slot>, Refusal> {
    if !request.adds_members {
        return Ok(Vec::new());
    }
    if let Some(pair) = conflict(&request.configured, &old.members, &old.foreign_members) {
        let with_source = |slot: &Slot| {
            let source =
                sources.iter().find(|source| source.contains_slot(slot)).expect("each list comes from a source");
            (slot.clone(), source.name.clone())
        };
        return Err(Refusal::Conflict(Box::new(pair.map(with_source))));
    }
    Ok(initial_slots(&request.configured, &old.members, &old.foreign_members))
}

/// A backup file records its time. A directory does not, but clock tokens track the time of the last op to within
/// seconds.
fn state_time_us(source: &Source, state: &Machine, now_us: u64) -> Option<u64> {
    // A restored cluster that is still waiting has not served any client. Its backups and tokens look new, but its data
    // is not.
    if state.waits_after_restore().is_some() {
        return None;
    }

    let last_token = state.applied_op();
    let tokens_show_time = state.has_clock_tokens() && last_token <= now_us;
    source.token.at_us.or(tokens_show_time.then_some(last_token))
}

/// Whether the new cluster has more members than one of the lists that count.
fn lists_differ(old: &Inheritance, configured: &[Slot], members: &[Slot]) -> bool {
    let lists = old.foreign_members.iter().chain([&old.members]);
    let mut counted = lists.filter(|list| shares_address(configured, list));
    counted.any(|list| members.len() > configured.len().min(list.len()))
}

/// No client has a session for a parked lock, so only the operator can notice its loss in time.
fn parked_locks(machine: &Machine) -> Option<Warning> {
    let page = machine.parked("", None);
    let names: Vec<_> = page.entries.iter().take(PARKED_NAMES_MAX).map(|lock| lock.name.as_str().to_owned()).collect();
    if names.is_empty() { None } else { Some(Warning::ParkedLocks { count: machine.parked_count(), names }) }
}

/// Returns a warning for each way in which old members can escape rule 3. `members` are those of the new cluster.
fn member_warnings(old: &Inheritance, request: &Request, members: &[Slot]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if request.adds_members {
        warnings.extend(list_differences(old, &request.configured, members));
    }

    let is_empty_single_member = members.len() <= 1 && old.newest.is_none();
    if !old.knows_members && !is_empty_single_member {
        warnings.push(Warning::UnknownMembers);
    }
    if !request.adds_members && had_several_members(old, &request.configured) {
        warnings.push(Warning::ServesAlone);
    }
    warnings
}

/// Returns warnings about the differences between the configured members and those that the sources list.
fn list_differences(old: &Inheritance, configured: &[Slot], members: &[Slot]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    // After a move all members differ, and that is not a mistake.
    if shares_address(configured, &old.members) {
        warnings.extend(unconfigured_member_warnings(&old.members, configured, members, false));
        for new in configured {
            let is_stored = old.members.iter().any(|slot| slot.member == new.member);
            if !is_stored {
                warnings.push(Warning::NotStored(new.member));
            }
        }
    }

    // The members of another cluster among the sources may still be serving too.
    for list in &old.foreign_members {
        let is_unrelated = !shares_address(configured, list);
        let lacking = unconfigured_member_warnings(list, configured, members, is_unrelated);
        if !lacking.is_empty() {
            warnings.push(Warning::ForeignMembers(list.clone()));
            warnings.extend(lacking);
        }
    }
    warnings
}

fn had_several_members(old: &Inheritance, configured: &[Slot]) -> bool {
    old.members.len() > 1 || initial_slots(configured, &old.members, &old.foreign_members).len() > 1
}

/// A warning for each member of a source's `list` whose address is not configured.
fn unconfigured_member_warnings(
    list: &[Slot],
    configured: &[Slot],
    members: &[Slot],
    is_unrelated: bool,
) -> Vec<Warning> {
    let has_address = |slots: &[Slot], old: &Slot| slots.iter().any(|slot| slot.address == old.address);
    let lacking = list.iter().filter(|old| !has_address(configured, old));
    lacking
        .map(|old| Warning::NotConfigured { old: old.clone(), is_added: has_address(members, old), is_unrelated })
        .collect()
}
