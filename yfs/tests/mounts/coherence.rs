//! Two mounts behave like one file system.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use test_size::short_or_long;

use crate::cluster::{Cluster, can_mount};

/// Runs a test with the directories of two mounts.
pub(crate) fn with_mounts(test: &str, run: impl FnOnce([PathBuf; 2])) {
    if let Some(mounts) = std::env::var_os("YFS_TEST_MOUNTS") {
        let mounts: Vec<PathBuf> = std::env::split_paths(&mounts).map(|mount| mount.join(test)).collect();
        fs::create_dir(&mounts[0]).expect("created");
        return run(mounts.try_into().expect("two mounts"));
    }
    if can_mount() {
        let cluster = Cluster::start(&["--replicas", "1"]);
        run([cluster.mount(1), cluster.mount(2)]);
        assert_eq!(cluster.check(), "no errors\n");
    }
}

/// Calls a function for both mounts concurrently.
pub(crate) fn on_both_concurrently<T: Send>(mounts: &[PathBuf; 2], run: impl Fn(&Path) -> T + Sync) -> [T; 2] {
    std::thread::scope(|scope| {
        let threads = mounts.each_ref().map(|mount| scope.spawn(|| run(mount)));
        threads.map(|thread| thread.join().expect("no panic"))
    })
}

/// Makes a random change or read in a directory, and returns the result as an application would see it.
fn step(dir: &Path, random: &mut impl FnMut(u64) -> u64) -> Result<String, io::ErrorKind> {
    let path = |number: u64| match number {
        0..6 => dir.join(format!("f{number}")),
        6..9 => dir.join("d").join(format!("f{number}")),
        _ => dir.join("d"),
    };
    let action = random(14);
    let one = path(random(10));
    let other = path(random(10));
    let value = random(100_000);
    let result = match action {
        0 | 1 => fs::write(&one, value.to_string()).map(|()| String::new()),
        2 => OpenOptions::new().create_new(true).write(true).open(&one).map(|_| String::new()),
        3 => OpenOptions::new().append(true).open(&one).and_then(|mut file| {
            file.write_all(&vec![b'a'; value as usize])?;
            Ok(String::new())
        }),
        4 => fs::remove_file(&one).map(|()| String::new()),
        5 => fs::rename(&one, &other).map(|()| String::new()),
        6 => fs::hard_link(&one, &other).map(|()| String::new()),
        7 => fs::create_dir(&one).map(|()| String::new()),
        8 => fs::remove_dir(&one).map(|()| String::new()),
        9 => File::options().write(true).open(&one).and_then(|file| {
            file.set_len(value)?;
            Ok(String::new())
        }),
        10 => fs::metadata(&one).map(|found| {
            if found.is_dir() {
                format!("directory with {} links", found.nlink())
            } else {
                format!("{} bytes, {} links, mode {:o}", found.len(), found.nlink(), found.mode())
            }
        }),
        11 => fs::read_dir(&one).map(|entries| {
            let names: BTreeSet<_> = entries.filter_map(|entry| Some(entry.ok()?.file_name())).collect();
            format!("{names:?}")
        }),
        _ => fs::read(&one).map(|data| format!("{} bytes, {:?}", data.len(), checksum(&data))),
    };
    result.map_err(|error| error.kind())
}

pub(crate) fn checksum(data: &[u8]) -> u64 {
    data.iter().fold(7, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[test]
fn each_call_sees_everything_that_another_mount_has_finished() {
    with_mounts("sequence", |mounts| {
        let local = tempfile::tempdir().expect("a directory");
        let mut random = Pcg64Mcg::seed_from_u64(1);
        for number in 0..short_or_long(400, 3000) {
            let mount = &mounts[(random.next_u64() % 2) as usize];
            let seed = random.next_u64();
            let result = |dir: &Path| {
                let mut random = Pcg64Mcg::seed_from_u64(seed);
                step(dir, &mut |limit| random.next_u64() % limit)
            };
            assert_eq!(result(mount), result(local.path()), "step {number}, compared with a local file system");
        }
    });
}

#[test]
fn the_attributes_of_an_open_file_are_those_that_another_mount_has_just_set() {
    with_mounts("attributes", |mounts| {
        let file = File::create(mounts[0].join("file")).expect("created");
        let open = File::open(mounts[1].join("file")).expect("opened");
        for length in 0..short_or_long(50, 200) {
            file.set_len(length).expect("changed");
            assert_eq!(open.metadata().expect("it exists").len(), length);
            // The kernel receives the attributes with the lookup, and caches them briefly.
            assert_eq!(fs::metadata(mounts[1].join("file")).expect("it exists").len(), length);
        }
    });
}

#[test]
fn only_one_mount_can_create_a_lock_file() {
    with_mounts("lock-files", |mounts| {
        for round in 0..short_or_long(30, 100) {
            let name = format!("lock-{round}");
            let created = on_both_concurrently(&mounts, |mount| File::create_new(mount.join(&name)).is_ok());
            assert_eq!(created.iter().filter(|created| **created).count(), 1, "round {round}: {created:?}");
        }
    });
}

#[test]
fn links_that_both_mounts_create_are_all_counted() {
    let rounds: usize = short_or_long(15, 50);
    with_mounts("links", |mounts| {
        fs::write(mounts[0].join("file"), "").expect("written");
        let linked = on_both_concurrently(&mounts, |mount| {
            let own = mount.display().to_string().replace('/', "-");
            let link = |name: String| fs::hard_link(mount.join("file"), mount.join(name));
            for round in 0..rounds {
                link(format!("{own}-{round}")).expect("no other mount uses this name");
            }
            (0..rounds).filter(|round| link(format!("lock-{round}")).is_ok()).count()
        });
        assert_eq!(linked[0] + linked[1], rounds, "only one mount can create each lock file: {linked:?}");
        for mount in &mounts {
            let names = fs::read_dir(mount).expect("read").count();
            let links = fs::metadata(mount.join("file")).expect("it exists").nlink();
            assert_eq!((names, links), (1 + 3 * rounds, 1 + 3 * rounds as u64));
        }
    });
}

#[test]
fn concurrent_appends_from_two_mounts_keep_lines_intact() {
    with_mounts("appends", |mounts| {
        let lines = |name: &str| {
            (0..short_or_long(50, 200))
                .map(move |line| format!("{name} {line} {}\n", "x".repeat(line)))
                .collect::<Vec<_>>()
        };
        on_both_concurrently(&mounts, |mount| {
            let mut file = OpenOptions::new().create(true).append(true).open(mount.join("log")).expect("opened");
            let name = mount.display().to_string();
            for line in lines(&name) {
                file.write_all(line.as_bytes()).expect("appended");
            }
        });
        let text = fs::read_to_string(mounts[0].join("log")).expect("read");
        for mount in &mounts {
            let name = mount.display().to_string();
            let found: String =
                text.lines().filter(|line| line.starts_with(&name)).map(|line| format!("{line}\n")).collect();
            assert_eq!(found, lines(&name).concat());
        }
    });
}

#[test]
fn appends_up_to_the_documented_size_limit_are_atomic() {
    with_mounts("large-appends", |mounts| {
        for (buffers, bytes) in [(1, 1020 << 10), (128, 4 << 10)] {
            let name = buffers.to_string();
            on_both_concurrently(&mounts, |mount| {
                let mut file = OpenOptions::new().create(true).append(true).open(mount.join(&name)).expect("opened");
                let data = vec![u8::from(mount == mounts[0]); bytes + 1];
                // An odd address makes each buffer touch one more page.
                let slices = vec![std::io::IoSlice::new(&data[1..]); buffers];
                for _ in 0..4 {
                    assert_eq!(file.write_vectored(&slices).expect("appended"), buffers * bytes);
                }
            });
            let all = fs::read(mounts[0].join(name)).expect("read");
            assert!(all.chunks(buffers * bytes).all(|call| !call.contains(&(1 - call[0]))));
        }
    });
}

#[test]
fn the_parts_of_a_large_asynchronous_append_stay_in_order() {
    with_mounts("asynchronous-append", |[mount, _]| {
        // The kernel sends at most 1 MiB in one request.
        let data: Vec<u8> = (0..32).flat_map(|part| vec![part; 1 << 20]).collect();
        let path = mount.join("log");
        let file = OpenOptions::new().create(true).append(true).custom_flags(libc::O_DIRECT).open(&path);
        write_asynchronously(&file.expect("opened"), &data);
        assert!(fs::read(path).expect("read") == data, "the file differs from the data that was appended");
    });
}

/// Submits one write with io_submit(2), and waits for it to complete.
#[allow(unsafe_code)]
fn write_asynchronously(file: &File, data: &[u8]) {
    const IOCB_CMD_PWRITE: u16 = 1;
    // SAFETY: all fields are integers.
    let mut request: libc::iocb = unsafe { std::mem::zeroed() };
    request.aio_lio_opcode = IOCB_CMD_PWRITE;
    request.aio_fildes = file.as_raw_fd().cast_unsigned();
    request.aio_buf = data.as_ptr() as u64;
    request.aio_nbytes = data.len() as u64;
    let mut context: libc::c_ulong = 0;
    // SAFETY: the pointers are valid, and io_destroy returns only when the kernel no longer reads `data`.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1_i64, &raw mut context), 0);
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1_i64, [&raw mut request].as_ptr()), 1);
        assert_eq!(libc::syscall(libc::SYS_io_destroy, context), 0);
    }
}

#[test]
fn a_counter_that_both_mounts_replace_by_rename_loses_nothing() {
    let rounds: u32 = short_or_long(15, 100);
    with_mounts("counter", |mounts| {
        fs::write(mounts[0].join("counter"), "0").expect("written");
        on_both_concurrently(&mounts, |mount| {
            let lock = mount.join("lock");
            let counter = mount.join("counter");
            let new = mount.join("new");
            for _ in 0..rounds {
                while let Err(error) = fs::create_dir(&lock) {
                    assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
                    std::thread::yield_now();
                }
                let mut text = String::new();
                File::open(&counter).and_then(|mut file| file.read_to_string(&mut text)).expect("read");
                fs::write(&new, (text.parse::<u32>().expect("a number") + 1).to_string()).expect("written");
                fs::rename(&new, &counter).expect("replaced");
                fs::remove_dir(&lock).expect("unlocked");
            }
        });
        let end = fs::read_to_string(mounts[1].join("counter")).expect("read");
        assert_eq!(end, (2 * rounds).to_string());
    });
}

#[test]
fn locks_on_files_exclude_other_mounts() {
    let rounds: u32 = short_or_long(20, 50);
    with_mounts("file-locks", |mounts| {
        let operations: [fn(&File); 2] = [
            |file| flock(file, FlockOperation::LockExclusive).expect("locked"),
            |file| fcntl_lock(file, FlockOperation::LockExclusive).expect("locked"),
        ];
        for (number, lock) in operations.into_iter().enumerate() {
            let name = format!("counter-{number}");
            fs::write(mounts[0].join(&name), "0").expect("written");
            on_both_concurrently(&mounts, |mount| {
                for _ in 0..rounds {
                    let mut file = File::options().read(true).write(true).open(mount.join(&name)).expect("opened");
                    lock(&file);
                    let mut text = String::new();
                    file.read_to_string(&mut text).expect("read");
                    let next = text.parse::<u32>().expect("a number") + 1;
                    file.write_all_at(next.to_string().as_bytes(), 0).expect("written");
                }
            });
            let end = fs::read_to_string(mounts[1].join(&name)).expect("read");
            assert_eq!(end, (2 * rounds).to_string(), "lock {number}");
        }
    });
}

#[test]
fn a_file_that_another_mount_removes_stays_readable_while_it_is_open() {
    with_mounts("open", |mounts| {
        let [first, second] = mounts.each_ref().map(|mount| mount.join("file"));
        fs::write(&first, "content").expect("written");
        let mut open = File::open(&second).expect("opened");
        fs::remove_file(&first).expect("removed");
        assert!(!second.exists());
        let mut text = String::new();
        open.read_to_string(&mut text).expect("read");
        assert_eq!((text.as_str(), open.metadata().expect("it exists").nlink()), ("content", 0));
    });
}
