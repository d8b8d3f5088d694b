//! A rename succeeds only once, whichever mounts attempt it.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags, openat, rename, renameat, renameat_with, statat, unlinkat};
use rustix::io::Errno;
use test_size::short_or_long;

use crate::cluster::{Cluster, Mount};
use crate::coherence::{on_both_concurrently, with_mounts};

/// Number of jobs per directory. A mount reloads the whole directory after each change by the other mount.
const BATCH: usize = 50;

/// Creates jobs, and has both mounts try to claim each one at the same moment. Exactly one must succeed.
///
/// `create` receives a directory's path on both mounts. `claim` receives its path on one mount, and that mount's
/// number.
fn claim_all(
    jobs: usize,
    create: impl Fn(&[PathBuf; 2], usize) -> io::Result<()>,
    claim: impl Fn(&Path, usize, usize) -> Result<(), Errno> + Sync,
) {
    let name = std::thread::current().name().expect("the name of the test").to_owned();
    with_mounts(&name, |mounts| {
        let together = Barrier::new(2);
        let mut results = Vec::new();
        for batch in 0..jobs / BATCH {
            let dirs = mounts.each_ref().map(|mount| mount.join(batch.to_string()));
            fs::create_dir(&dirs[0]).expect("created");
            (0..BATCH).try_for_each(|job| create(&dirs, job)).expect("created");
            let [first, second] = on_both_concurrently(&dirs, |dir| {
                let claim = |job| {
                    together.wait();
                    claim(dir, usize::from(dir == dirs[1]), job)
                };
                // In ascending order, each mount would also prefetch the following jobs.
                (0..BATCH).rev().map(claim).collect::<Vec<_>>()
            });
            results.extend(first.into_iter().zip(second));
        }
        results.retain(|pair| !matches!(pair, (Ok(()), Err(Errno::NOENT)) | (Err(Errno::NOENT), Ok(()))));
        assert!(results.is_empty(), "{} of {jobs} jobs were not claimed once: {:?}", results.len(), results[0]);
    });
}

#[test]
fn each_job_that_two_mounts_move_to_one_directory_is_claimed_once() {
    let create = |[dir, _]: &[PathBuf; 2], job| {
        ["todo", "doing"].iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
        fs::write(dir.join(format!("todo/{job}")), "")
    };
    claim_all(short_or_long(50, 3000), create, |dir, _, job| {
        rename(dir.join(format!("todo/{job}")), dir.join(format!("doing/{job}")))
    });
}

/// The late mount waits for the store at the end of its first lookup. Meanwhile, the other mount locks the
/// directory, so its rename comes before the second lookup. With other timing, the result must be the same.
#[test]
fn a_rename_fails_if_another_mount_has_done_it_between_its_two_lookups() {
    const STEP: Duration = Duration::from_millis(700);
    let Some(cluster) = Cluster::small() else { return };
    let late = Mount::start(&cluster, "late", &[]);
    let mut wrong = Vec::new();
    for kind in ["file", "directory", "hard link", "cached target"] {
        let dirs = [cluster.mount(1).join(kind), late.dir.join(kind)];
        let old = dirs[0].join("old");
        fs::create_dir(&dirs[0]).expect("created");
        // This tells the store that the late mount is using the directory, which can then change hands without the
        // store.
        let _open = fs::File::open(&dirs[1]).expect("opened");
        if kind == "directory" { fs::create_dir(&old) } else { fs::write(&old, "") }.expect("created");
        match kind {
            "hard link" => fs::hard_link(&old, dirs[0].join("link")).expect("linked"),
            "cached target" => fs::write(dirs[0].join("new"), "").expect("written"),
            _ => {}
        }
        assert_eq!(dirs[1].join("new").exists(), kind == "cached target");
        late.link.set_cut(true);
        let results = std::thread::scope(|scope| {
            let renames = [&dirs[1], &dirs[0]].map(|dir| {
                let rename = scope.spawn(|| rename(dir.join("old"), dir.join("new")));
                std::thread::sleep(STEP);
                rename
            });
            late.link.set_cut(false);
            renames.map(|rename| rename.join().expect("no panic"))
        });
        if !results.contains(&Ok(())) || !results.contains(&Err(Errno::NOENT)) {
            wrong.push((kind, results));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn renaming_with_noreplace_or_to_a_per_worker_name_claims_each_job_once() {
    let create = |[dir, _]: &[PathBuf; 2], job| fs::write(dir.join(format!("old-{job}")), "");
    claim_all(short_or_long(50, 500), create, |dir, worker, job| {
        let old = dir.join(format!("old-{job}"));
        if job % 2 == 0 {
            return rename(old, dir.join(format!("worker-{worker}-{job}")));
        }
        match renameat_with(CWD, old, CWD, dir.join(format!("new-{job}")), RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => Err(Errno::NOENT),
            result => result,
        }
    });
}

#[test]
fn a_rename_between_two_hard_links_succeeds_and_keeps_both() {
    with_mounts("links", |[first, second]| {
        fs::create_dir(first.join("dir")).expect("created");
        fs::write(first.join("file"), "").expect("written");
        for link in ["link", "dir/link"] {
            fs::hard_link(first.join("file"), first.join(link)).expect("linked");
        }
        for (old, new) in [("file", "link"), ("file", "dir/link"), ("dir/link", "file"), ("file", "file")] {
            fs::rename(second.join(old), second.join(new)).expect("renamed");
            assert_eq!(fs::metadata(second.join(old)).expect("it exists").nlink(), 3);
        }
    });
}

/// To the mount, these two system calls look like the lookups of one rename.
#[test]
fn a_thread_can_use_the_new_name_of_a_file_that_it_has_just_seen_under_the_old_one() {
    with_mounts("follow", |[first, second]| {
        let dir = fs::File::open(&second).expect("opened");
        let stat = |name: &str| statat(&dir, name, AtFlags::empty()).map(drop);
        let calls: [&dyn Fn() -> Result<(), Errno>; 4] = [
            &|| stat("new"),
            &|| openat(&dir, "new", OFlags::RDONLY, Mode::empty()).map(drop),
            &|| renameat(&dir, "new", &dir, "third"),
            &|| unlinkat(&dir, "new", AtFlags::empty()),
        ];
        for (call, seen) in calls.iter().flat_map(|call| [(call, "."), (call, "new")]) {
            fs::write(first.join("old"), "").expect("written");
            stat("old").expect("it exists");
            // Another thread makes the kernel cache the directory's attributes, and perhaps the new name.
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    fs::rename(first.join("old"), first.join("new")).expect("renamed");
                    stat(seen).expect("it exists");
                });
            });
            assert_eq!(call(), Ok(()));
        }
        assert_eq!(fs::metadata(first.join("new")).map_err(|error| error.kind()).err(), Some(ErrorKind::NotFound));
    });
}
