//! Locks, listings and inodes belong to the open file that uses them.

use std::assert_matches;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use test_size::short_or_long;

use crate::cluster::wait_until;
use crate::coherence::{on_both_concurrently, with_mounts};

/// Sets a lock that belongs to the open file, without waiting. A length of 0 means the rest of the file.
pub(crate) fn set_lock(file: &File, kind: i32, start: i64, length: i64) -> Result<(), Errno> {
    let set = nix::fcntl::fcntl(file, nix::fcntl::F_OFD_SETLK(&range(kind, start, length)));
    set.map(drop).map_err(|error| Errno::from_raw_os_error(error as i32))
}

pub(crate) fn range(kind: i32, start: i64, length: i64) -> libc::flock {
    libc::flock { l_type: kind as i16, l_whence: libc::SEEK_SET as i16, l_start: start, l_len: length, l_pid: 0 }
}

pub(crate) fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).expect("opened")
}

#[test]
fn a_lock_is_released_when_its_open_file_is_closed() {
    with_mounts("handles", |mounts| {
        for (waiting, has_name) in [(0, true), (1, true), (1, false)] {
            let [holder, waiter] = [0, waiting].map(|mount| open(&mounts[mount].join("file")));
            set_lock(&holder, libc::F_WRLCK, 0, 0).expect("locked");
            assert_eq!(set_lock(&waiter, libc::F_WRLCK, 0, 0), Err(Errno::AGAIN));
            if !has_name {
                fs::remove_file(mounts[0].join("file")).expect("removed");
            }
            drop(holder);
            wait_until("the lock is free", || set_lock(&waiter, libc::F_WRLCK, 0, 0).is_ok());
            set_lock(&waiter, libc::F_UNLCK, 0, 0).expect("unlocked");
        }
    });
}

#[test]
fn converting_an_flock_drops_the_old_lock_first() {
    with_mounts("conversion", |mounts| {
        let files = mounts.each_ref().map(|mount| open(&mount.join("file")));
        for file in &files {
            flock(file, FlockOperation::LockShared).expect("locked");
        }
        assert_eq!(flock(&files[0], FlockOperation::NonBlockingLockExclusive), Err(Errno::AGAIN));
        assert_eq!(flock(&files[1], FlockOperation::NonBlockingLockExclusive), Ok(()));
        for file in files.iter().rev() {
            flock(file, FlockOperation::LockShared).expect("locked");
        }
        on_both_concurrently(&mounts, |mount| {
            let file = &files[usize::from(mount == mounts[1])];
            flock(file, FlockOperation::LockExclusive).expect("converted");
            flock(file, FlockOperation::Unlock).expect("unlocked");
        });
    });
}

#[test]
fn a_file_that_is_replaced_again_and_again_can_always_be_opened() {
    with_mounts("replaced", |mounts| {
        let [new, file] = ["new", "file"].map(|name| mounts[0].join(name));
        fs::write(&file, "text").expect("written");
        // An `O_PATH` descriptor is like a lookup whose open has not arrived yet.
        for mount in &mounts {
            let path = rustix::fs::open(mount.join("file"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
            let path = File::from(path.expect("found"));
            fs::write(&new, "text").and_then(|()| fs::rename(&new, &file)).expect("replaced");
            assert_eq!(path.metadata().expect("it is still usable").nlink(), 0);
        }
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for mount in &mounts {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        assert_eq!(fs::read_to_string(mount.join("file")).expect("read"), "text");
                    }
                });
            }
            let replace = |_| fs::write(&new, "text").and_then(|()| fs::rename(&new, &file));
            let replaced = (0..short_or_long(50, 1000)).try_for_each(replace);
            is_over.store(true, Ordering::Relaxed);
            replaced.expect("replaced");
        });
    });
}

#[test]
fn two_mounts_can_create_and_remove_the_same_name_at_the_same_time() {
    with_mounts("create", |mounts| {
        on_both_concurrently(&mounts, |mount| {
            for _ in 0..short_or_long(40, 500) {
                fs::write(mount.join("file"), "text").expect("created or opened");
                let removed = fs::remove_file(mount.join("file")).map_err(|error| error.raw_os_error());
                assert_matches!(removed, Ok(()) | Err(Some(libc::ENOENT)));
            }
        });
    });
}

#[test]
fn a_listing_returns_each_file_once_while_its_reader_renames_and_adds_files() {
    const FILES: usize = 300;
    // The names are long, so that the kernel needs several requests.
    let name = |number: usize| format!("{number:0200}");
    with_mounts("listing", |[mount, _]| {
        for number in 0..FILES {
            File::create(mount.join(name(number))).expect("created");
        }
        let mut listed = 0;
        for entry in fs::read_dir(&mount).expect("opened").take(2 * FILES) {
            listed += 1;
            let path = entry.expect("an entry").path();
            fs::rename(&path, mount.join(name(FILES + listed))).expect("renamed");
            File::create(&path).expect("created");
            if listed == 1 {
                fs::rename(&path, mount.join(name(FILES - 1))).expect("a name that is not listed yet is replaced");
            }
        }
        assert_eq!(listed, FILES);
    });
}
