//! Creates a store with a given state, from which a new cluster can start.
//!
//! # Why it is right
//!
//! The new cluster starts with one member, as if that member had stopped after a snapshot. Its store holds the state
//! and view 1, which lists only this member under a new cluster id. When the member starts, it proposes view 2, like
//! any restarted primary (S8). Other members are added later and copy everything (S7, S12). View 1 can list them as
//! learners, which do not count.
//!
//! Do not create all members at once. If the member with the state failed before the others had copied it, they would
//! form a majority without the state.
//!
//! The store is created in a subdirectory and then moved, because a half-written store would look
//! like an empty one. The data directory itself stays, with its owner: it may be a mount point, or the
//! only place in which the service's user may write.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use nvm_log::{Options, Store};

use crate::shell::node::{NodeSettings, StartError};
use crate::shell::storage::format;
use crate::shell::storage::store::{install_with, to_log_identity};
use crate::{
    ClusterId, Control, Identity, Incarnation, Kind, MEMBERS_MAX, Slot, SlotState, SnapshotImage, View, Viewstamp,
};

/// Subdirectory of the data directory in which the store is written.
const STAGING_DIR: &str = "restoring";
/// Name prefix of a subdirectory that holds the data directory's earlier contents.
const SET_ASIDE_PREFIX: &str = "before-restore-";

/// Creates a new cluster's first store, with `state` as its snapshot after `op`. View 1 lists this member and the
/// members in `learners`, which have no vote yet. With `replaces_store`, the data directory's old contents are moved
/// into a subdirectory. Returns the new cluster's id and that subdirectory.
///
/// # Errors
/// Fails if the settings are invalid, the directory is not empty, or the store cannot be written. Nothing is
/// overwritten.
pub fn make_restored_store(
    settings: &NodeSettings,
    op: u64,
    state: &[u8],
    replaces_store: bool,
    learners: &[Slot],
) -> Result<(ClusterId, Option<PathBuf>), StartError> {
    settings.check()?;
    let refuse = |problem: String| Err(StartError::Settings(problem));
    if settings.durability.is_volatile() {
        return refuse(format!(
            "durability '{}' keeps nothing in the data directory; restore with --durability nvm or full-ss",
            settings.durability
        ));
    }
    let own = settings.members.iter().find(|(member, ..)| *member == settings.member);
    let Some((_, address, Kind::Replica)) = own else {
        return refuse(format!(
            "member {} is a witness, which holds no state; restore to a replica instead",
            settings.member
        ));
    };
    let dir = &settings.data_dir;
    if !replaces_store && !dir_contents(dir).is_empty() {
        return refuse(format!("{} is not empty; move its files away, or choose a new data directory", dir.display()));
    }

    let unfinished = dir.join(STAGING_DIR);
    let is_new_dir = !dir.exists();
    let store_error = |error| StartError::Store { dir: dir.clone(), error };
    // Remove any leftovers from an interrupted attempt. Only this function uses the name.
    Store::remove(&unfinished).map_err(store_error)?;

    // The new id keeps members of the old cluster out of the new one.
    let identity = Identity { member: settings.member, incarnation: Incarnation(rand::random()) };
    let cluster = ClusterId::new(rand::random(), &settings.cluster);
    let view = first_view(identity, address.to_string(), cluster, learners);
    if !view.is_well_formed() {
        return refuse(format!(
            "the old and new member lists together exceed the limit of {MEMBERS_MAX} members, or contain an invalid \
             address; reuse the old cluster's member ids in --cluster"
        ));
    }

    let image = SnapshotImage::of(Viewstamp { view: 1, op }, state);
    if let Err(error) = write_store(&unfinished, settings, identity, view, &image) {
        // The leftovers would keep a full disk full. If removing them fails, the next attempt does it.
        drop(Store::remove(&unfinished));
        drop(fs::remove_dir(&unfinished));
        if is_new_dir {
            drop(fs::remove_dir(dir));
        }
        return Err(store_error(error));
    }

    // The old store moves only after the new one is complete, so a failure above leaves it in place.
    let mut aside = None;
    if replaces_store {
        aside = Some(set_content_aside(dir, cluster).map_err(store_error)?);
    }
    Store::relocate(&unfinished, dir).map_err(store_error)?;
    drop(fs::remove_dir(&unfinished)); // If the empty directory stays, the member ignores it.
    Ok((cluster, aside))
}

/// Creates a store in `dir` that has this snapshot and an empty log, and knows `view` as decided.
fn write_store(
    dir: &Path,
    settings: &NodeSettings,
    identity: Identity,
    view: View,
    image: &SnapshotImage,
) -> Result<(), nvm_log::Error> {
    let control = Control { bootstrap_view: None, config: Some(paxos::Durable::after(view)) };
    let options = Options { backend: settings.backend, ring_bytes: settings.ring_bytes, ..Options::default() };
    let mut store = Store::format(dir, &options, to_log_identity(identity))?;
    install_with(&mut store, image, false, &format::control_blob(&control))?;
    store.close()
}

/// Moves a data directory's store and other files into a new subdirectory, and returns its path.
fn set_content_aside(dir: &Path, new_cluster: ClusterId) -> Result<PathBuf, nvm_log::Error> {
    let aside = dir.join(format!("{SET_ASIDE_PREFIX}{new_cluster}"));
    Store::set_aside(dir, &aside)?;
    for name in dir_contents(dir) {
        let moved = fs::rename(dir.join(&name), aside.join(&name));
        moved.map_err(|source| nvm_log::Error::Io { doing: "moving the old files", source })?;
    }
    Ok(aside)
}

/// The subdirectory holding the store that the last restore replaced, and whether that restore was interrupted.
pub fn store_before_restore(dir: &Path) -> Option<(PathBuf, bool)> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    let asides = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE_PREFIX));
    let last = asides.max_by_key(|entry| entry.metadata().and_then(|found| found.modified()).ok())?;
    Some((last.path(), dir.join(STAGING_DIR).exists()))
}

/// The names in a directory, except those that a restore or the file system has created.
fn dir_contents(dir: &Path) -> Vec<OsString> {
    let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_ignored = |name: &str| name == STAGING_DIR || name == "lost+found" || name.starts_with(SET_ASIDE_PREFIX);
    names.filter(|name| !name.to_str().is_some_and(is_ignored)).collect()
}

fn first_view(own: Identity, address: String, cluster: ClusterId, learners: &[Slot]) -> View {
    let Identity { member, incarnation } = own;
    let mut slots = vec![Slot { member, incarnation, address, kind: Kind::Replica, state: SlotState::InSync }];
    slots.extend(learners.iter().filter(|slot| slot.member != member).cloned());
    slots.sort_by_key(|slot| slot.member);
    View { number: 1, parent: 0, cluster, primary: own.member, slots }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::storage::store;
    use crate::shell::storage::store::Contents;
    use crate::{MemberId, highest_op};

    fn settings(dir: &Path) -> NodeSettings {
        let list =
            (1..=3).map(|id| (MemberId(id), format!("127.0.0.1:{id}").parse().expect("an address"), Kind::Replica));
        let settings = NodeSettings::new(MemberId(2), "new", list.collect(), dir.join("data"));
        NodeSettings { ring_bytes: 8 << 20, ..settings }
    }

    #[test]
    fn a_restored_store_has_the_state_and_a_view_with_one_member() {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = settings(dir.path());
        fs::create_dir_all(settings.data_dir.join("lost+found")).expect("like a new file system");
        let (cluster, _) = make_restored_store(&settings, 1 << 50, b"state", false, &[]).expect("made");
        assert_eq!(highest_op(&settings.data_dir).expect("readable"), 1 << 50);
        let options = Options { ring_bytes: 8 << 20, ..Options::default() };
        let (opened, contents, _) = store::open(&settings.data_dir, &options, MemberId(2)).expect("it is whole");
        let Contents::Whole(recovered) = contents else { panic!("damaged") };
        let view = recovered.control.config.expect("a view in force").last;
        assert!(view.is_well_formed() && view.cluster == cluster && cluster.matches_name("new"));
        assert_eq!(
            (view.number, view.slots.len(), view.lists(MemberId(2), recovered.identity.incarnation)),
            (1, 1, true)
        );
        let image = recovered.snapshot.expect("the state");
        assert_eq!((image.viewstamp, &*image.joined()), (Viewstamp { view: 1, op: 1 << 50 }, &b"state"[..]));
        let in_use = highest_op(&settings.data_dir).expect_err("it is open").to_string();
        assert!(in_use.contains("in use"), "{in_use}");
        drop(opened);
        assert!(!settings.data_dir.join(STAGING_DIR).exists());
    }

    #[test]
    fn a_directory_that_is_not_empty_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = settings(dir.path());
        let volatile = NodeSettings { durability: crate::Durability::EpochSs, ..settings.clone() };
        let refused = make_restored_store(&volatile, 9, b"state", false, &[]).expect_err("in memory").to_string();
        assert!(refused.contains("--durability nvm or full-ss"), "{refused}");
        assert!(!settings.data_dir.exists());
        make_restored_store(&settings, 9, b"state", false, &[]).expect("made");
        let refused = make_restored_store(&settings, 9, b"state", false, &[]).expect_err("it is there").to_string();
        assert!(refused.contains("is not empty"), "{refused}");
        assert_eq!(highest_op(&settings.data_dir).expect("as it was"), 9);
    }

    #[test]
    fn a_failed_attempt_leaves_nothing_and_can_be_repeated() {
        // Next to the test binary, because the temporary directory may be in memory.
        let program = std::env::current_exe().expect("this test");
        let dir = tempfile::tempdir_in(program.parent().expect("its directory")).expect("a directory");
        let settings = settings(dir.path());
        let needs_tmpfs = NodeSettings { backend: crate::Backend::Shm, allow_volatile: true, ..settings.clone() };
        if make_restored_store(&needs_tmpfs, 9, b"state", false, &[]).is_err() {
            assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
            make_restored_store(&settings, 9, b"state", false, &[]).expect("made");
        }
        assert_eq!(highest_op(&settings.data_dir).expect("readable"), 9);
    }

    #[test]
    fn the_remains_of_an_interrupted_attempt_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = settings(dir.path());
        let identity = Identity { member: MemberId(2), incarnation: Incarnation(1) };
        let options = Options { ring_bytes: 8 << 20, ..Options::default() };
        drop(
            Store::format(&settings.data_dir.join(STAGING_DIR), &options, to_log_identity(identity))
                .expect("formatted"),
        );
        make_restored_store(&settings, 9, b"state", false, &[]).expect("made");
        assert_eq!(highest_op(&settings.data_dir).expect("readable"), 9);
    }
}
