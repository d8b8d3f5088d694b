//! Random system calls on two mounts give the same results as on a local directory.
//!
//! Each round ends with calls on just one mount, which is then killed. The other mount must show the state after one of
//! these calls, no earlier than the last call that reported durability. The local directory is rebuilt up to that call,
//! and the next round continues from there.
//!
//! A second test does the same while a proxy injects bucket faults. Isolated failed requests and short outages must not
//! change any result, except that a write to a full bucket fails without any effect.
//!
//! `YFS_TEST_SEED=N` runs a single different seed. `YFS_TEST_SECONDS=N` keeps the second test running with more seeds
//! for that long, and adds long outages. `YFS_TEST_PAUSE_MS=N` pauses after each call. `YFS_TEST_OLDER_MOUNT=FILE` runs
//! the second mount with an older version of `yfs`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};
use rustix::fs::{self as sys, FallocateFlags, FlockOperation, Mode, OFlags, RenameFlags, SeekFrom, XattrFlags};
use rustix::io::Errno;
use test_bucket::{Fault, Proxy};
use test_size::short_or_long;

use crate::bucket_faults::ProxiedStore;
use crate::cluster::{Cluster, Mount, program, wait_until};
use crate::coherence::checksum;
use crate::conventions::send;
use crate::open_files::{range, set_lock};
use crate::random_faults::RandomFaults;

/// Number of descriptors. The even-numbered ones are on the first mount.
const SLOTS: usize = 8;
const FILES: [&str; 6] = ["a", "b", "c", "d/a", "e/a", "d/e/a"];
const DIRECTORIES: [&str; 3] = ["d", "e", "d/e"];
/// Largest write that a crash never leaves partial, in bytes.
const ATOMIC_BYTES: u64 = 32 << 10;

/// A call and the descriptor that it uses. Calls that take paths use that descriptor's mount.
type Step = (usize, Call);

#[derive(Clone, Debug)]
enum Call {
    Open(&'static str, OFlags),
    Close,
    CloseDuplicate,
    /// Without an offset, this uses the descriptor's position.
    Write {
        offset: Option<u64>,
        length: u64,
        first_byte: u8,
        syncs: bool,
    },
    Read {
        offset: Option<u64>,
        length: u64,
    },
    Send(u64),
    Seek(SeekFrom),
    Truncate(u64),
    Allocate(FallocateFlags, u64, u64),
    SetMode(u32),
    SetAttribute(XattrFlags, u64),
    Inspect,
    Flock(FlockOperation),
    Lock(i32, i64, i64),
    TestLock(i64),
    Rename(&'static str, &'static str, RenameFlags),
    Link(&'static str, &'static str),
    Symlink(&'static str, &'static str),
    Unlink(&'static str),
    MakeDirectory(&'static str),
    RemoveDirectory(&'static str),
    ListAll,
    SyncRoot,
}

struct Dice(Pcg64Mcg);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }

    /// An offset or a length, often at a block or extent boundary.
    fn size(&mut self) -> u64 {
        match self.below(12) {
            0 => (1 << 20) - self.below(20_000),
            1..5 => (self.below(6) * (16 << 10) + self.below(3)).saturating_sub(1),
            5..8 => self.below(100_000),
            _ => self.below(300),
        }
    }

    fn path(&mut self) -> &'static str {
        if self.below(8) == 0 { self.pick(&DIRECTORIES) } else { self.pick(&FILES) }
    }

    fn open(&mut self) -> Call {
        let mut flags = self.pick(&[OFlags::RDWR, OFlags::RDWR, OFlags::RDWR, OFlags::RDONLY, OFlags::WRONLY]);
        flags.set(OFlags::CREATE, self.below(4) > 0);
        for flag in [OFlags::EXCL, OFlags::TRUNC, OFlags::APPEND, OFlags::SYNC, OFlags::NOFOLLOW] {
            flags.set(flag, self.below(6) == 0);
        }
        Call::Open(self.pick(&FILES), flags)
    }

    fn call(&mut self) -> Call {
        let offset = (self.below(3) > 0).then(|| self.size());
        match self.below(50) {
            0..3 => self.open(),
            3 => Call::Close,
            4 => Call::CloseDuplicate,
            5..15 => Call::Write {
                offset,
                length: self.size(),
                first_byte: self.below(251) as u8,
                syncs: self.below(6) == 0,
            },
            15..20 => Call::Read { offset, length: self.size() },
            20 | 21 => Call::Send(self.size()),
            22 => Call::Seek(offset.map_or(SeekFrom::End(0), SeekFrom::Start)),
            23 | 24 => Call::Truncate(self.size()),
            25 | 26 => {
                let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                Call::Allocate(self.pick(&[punch, punch, FallocateFlags::empty()]), self.size(), self.size())
            }
            27 => Call::SetMode(self.below(0o1000) as u32),
            28 => Call::SetAttribute(
                self.pick(&[XattrFlags::empty(), XattrFlags::CREATE, XattrFlags::REPLACE]),
                self.below(99),
            ),
            29 | 30 => Call::Inspect,
            31..34 => {
                use FlockOperation::{NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
                Call::Flock(self.pick(&[NonBlockingLockExclusive, NonBlockingLockShared, Unlock]))
            }
            34..38 => Call::Lock(
                self.pick(&[libc::F_RDLCK, libc::F_WRLCK, libc::F_UNLCK]),
                self.below(8) as i64,
                self.below(4) as i64,
            ),
            38 => Call::TestLock(self.below(10) as i64),
            39..42 => {
                let flags = [RenameFlags::empty(), RenameFlags::empty(), RenameFlags::NOREPLACE, RenameFlags::EXCHANGE];
                Call::Rename(self.path(), self.path(), self.pick(&flags))
            }
            42 => Call::Link(self.path(), self.path()),
            43 => Call::Symlink(self.pick(&["a", "b", "d"]), self.path()),
            44 | 45 => Call::Unlink(self.path()),
            46 => Call::MakeDirectory(self.pick(&DIRECTORIES)),
            47 => Call::RemoveDirectory(self.path()),
            48 => Call::ListAll,
            _ => Call::SyncRoot,
        }
    }
}

/// A file system under test, or the local directory.
struct World {
    roots: [PathBuf; 2],
    files: [Option<File>; SLOTS],
    /// The local directory, which needs no durability and is removed on drop.
    local: Option<tempfile::TempDir>,
    /// Whether the bucket may be full for a while.
    can_be_full: bool,
}

impl World {
    /// A local directory after these steps.
    fn local_after(steps: &[Step]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let roots = [(); 2].map(|()| dir.path().into());
        let mut world = World { roots, files: Default::default(), local: Some(dir), can_be_full: false };
        for step in steps {
            drop(world.apply(step));
        }
        world
    }

    /// Makes a call, and returns the result as an application would see it.
    fn apply(&mut self, (slot, call): &Step) -> Result<String, Errno> {
        let root = self.roots[slot % 2].clone();
        let path = |name: &str| root.join(name);
        match *call {
            Call::Open(name, flags) => {
                self.close(*slot);
                let file = File::from(sys::open(path(name), flags | OFlags::CLOEXEC, Mode::from(0o644))?);
                // Locks on a directory are local to one host.
                self.files[*slot] = Some(file).filter(|file| file.metadata().expect("it is open").is_file());
            }
            Call::Close => self.close(*slot),
            Call::Rename(from, to, flags) => {
                // A documented limitation: the kernel cannot follow another mount's directory move during a rename.
                drop([from, to].map(|name| fs::symlink_metadata(path(name))));
                sys::renameat_with(sys::CWD, path(from), sys::CWD, path(to), flags)?;
            }
            Call::Link(from, to) => sys::link(path(from), path(to))?,
            Call::Symlink(target, name) => sys::symlink(target, path(name))?,
            Call::Unlink(name) => sys::unlink(path(name))?,
            Call::MakeDirectory(name) => sys::mkdir(path(name), Mode::from(0o755))?,
            Call::RemoveDirectory(name) => sys::rmdir(path(name))?,
            Call::ListAll => return Ok(format!("{:?}", tree(&root, false))),
            Call::SyncRoot => self.sync(&File::open(&root).expect("opened"))?,
            _ => return self.apply_to(self.files[*slot].as_ref().ok_or(Errno::BADF)?, call),
        }
        Ok(String::new())
    }

    fn apply_to(&self, file: &File, call: &Call) -> Result<String, Errno> {
        let summary = |data: &[u8]| format!("{} bytes, checksum {}", data.len(), checksum(data));
        match *call {
            Call::CloseDuplicate => drop(file.try_clone()),
            Call::Write { offset, length, first_byte, syncs } => {
                let pattern: Vec<u8> = (1..=251).cycle().skip(first_byte.into()).take(251).collect();
                let data = &pattern.repeat(length as usize / 251 + 1)[..length as usize];
                // The file position after an append is a documented limitation.
                let offset = offset.or(sys::fcntl_getfl(file)?.contains(OFlags::APPEND).then_some(0));
                let write = |done: usize| match offset {
                    Some(offset) => rustix::io::pwrite(file, &data[done..], offset + done as u64),
                    None => rustix::io::write(file, &data[done..]),
                };
                let mut written = self.retry_while_full(|| write(0))?;
                while self.can_be_full && written < data.len() {
                    written += self.retry_while_full(|| write(written))?;
                }
                if syncs {
                    self.sync(file)?;
                }
                return Ok(written.to_string());
            }
            Call::Read { offset, length } => {
                let mut data = vec![0; length as usize];
                let length = match offset {
                    Some(offset) => rustix::io::pread(file, &mut data[..], offset)?,
                    None => rustix::io::read(file, &mut data[..])?,
                };
                return Ok(summary(&data[..length]));
            }
            Call::Send(offset) => return sys::fstat(file).and_then(|_| send(file, offset)).map(|data| summary(&data)),
            Call::Seek(to) => return sys::seek(file, to).map(|position| position.to_string()),
            Call::Truncate(size) => sys::ftruncate(file, size)?,
            Call::Allocate(flags, offset, length) => {
                self.retry_while_full(|| sys::fallocate(file, flags, offset, length))?
            }
            Call::SetMode(mode) => sys::fchmod(file, Mode::from(mode))?,
            Call::SetAttribute(flags, value) => sys::fsetxattr(file, "user.value", &value.to_le_bytes(), flags)?,
            Call::Inspect => return Ok(describe(&reopen_path(file), true)),
            Call::Flock(operation) => sys::flock(file, operation)?,
            Call::Lock(kind, start, length) => set_lock(file, kind, start, length)?,
            Call::TestLock(byte) => {
                let mut lock = range(libc::F_WRLCK, byte, 1);
                nix::fcntl::fcntl(file, nix::fcntl::F_OFD_GETLK(&mut lock)).expect("tested");
                return Ok(lock.l_type.to_string());
            }
            _ => unreachable!("{call:?} needs no descriptor"),
        }
        Ok(String::new())
    }

    fn sync(&self, file: &File) -> Result<(), Errno> {
        if self.local.is_some() { Ok(()) } else { self.retry_while_full(|| sys::fsync(file)) }
    }

    /// Retries a call while the bucket is full.
    fn retry_while_full<T>(&self, call: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
        let mut result = Err(Errno::NOSPC);
        wait_until("the bucket has space", || {
            result = call();
            !self.can_be_full || !matches!(result, Err(Errno::NOSPC))
        });
        result
    }

    fn close(&mut self, slot: usize) {
        // A process started by another test briefly inherits this descriptor, and with it the locks.
        if let Some(file) = self.files[slot].take()
            && self.local.is_some()
        {
            sys::flock(&file, FlockOperation::Unlock).and(set_lock(&file, libc::F_UNLCK, 0, 0)).expect("unlocked");
        }
    }

    /// Whether a successful step guarantees that all earlier steps on its mount are stored.
    fn is_durable(&self, (slot, call): &Step) -> bool {
        let is_synchronous = |file: &File| sys::fcntl_getfl(file).expect("it is open").contains(OFlags::SYNC);
        match call {
            Call::Write { length: 1.., syncs, .. } => *syncs || self.files[*slot].as_ref().is_some_and(is_synchronous),
            call => matches!(call, Call::SyncRoot),
        }
    }

    /// Everything that one mount can see, including open files that have been unlinked.
    fn state(&self, mount: usize) -> BTreeMap<PathBuf, String> {
        let mut state = tree(&self.roots[mount], true);
        for (slot, file) in self.files.iter().enumerate().filter(|(slot, _)| slot % 2 == mount) {
            state.extend(file.as_ref().map(|file| (format!("slot {slot}").into(), describe(&reopen_path(file), true))));
        }
        state
    }
}

/// A path through which an open file can be read, even if it has been unlinked.
fn reopen_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)).into()
}

fn describe(file: &Path, with_data: bool) -> String {
    let found = fs::metadata(file).expect("it exists");
    let mut value = [0; 8];
    let attribute = sys::getxattr(file, "user.value", &mut value).map(|_| value[0]);
    let data = with_data.then(|| checksum(&fs::read(file).expect("read")));
    format!("{} bytes, {} links, mode {:o}, {attribute:?}, {data:?}", found.len(), found.nlink(), found.mode())
}

fn tree(root: &Path, with_data: bool) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut rest = vec![PathBuf::new()];
    while let Some(dir) = rest.pop() {
        for entry in fs::read_dir(root.join(&dir)).expect("opened").map(|entry| entry.expect("an entry")) {
            let name = dir.join(entry.file_name());
            let kind = entry.file_type().expect("a type");
            let text = if kind.is_dir() {
                rest.push(name.clone());
                "directory".to_owned()
            } else if kind.is_symlink() {
                format!("link to {:?}", fs::read_link(entry.path()).expect("read"))
            } else {
                describe(&entry.path(), with_data)
            };
            assert_eq!(found.insert(name, text), None, "each name is listed once");
        }
    }
    found
}

struct Run {
    seed: u64,
    dice: Dice,
    tested: World,
    local: World,
    steps: Vec<Step>,
    faults: RandomFaults,
}

impl Run {
    /// Makes a random call in both worlds. Returns whether it guaranteed durability.
    fn step(&mut self, only_mount: Option<usize>) -> bool {
        let slot = self.dice.below(SLOTS as u64) as usize;
        let slot = only_mount.map_or(slot, |mount| slot / 2 * 2 + mount);
        let mut call = if self.local.files[slot].is_none() { self.dice.open() } else { self.dice.call() };
        if let Call::Write { length, syncs: false, .. } = &mut call
            && only_mount.is_some()
        {
            *length %= ATOMIC_BYTES;
        }
        std::thread::sleep(Duration::from_millis(variable("YFS_TEST_PAUSE_MS").unwrap_or(0)));
        self.compare((slot, call))
    }

    fn compare(&mut self, step: Step) -> bool {
        self.faults.on_call();
        let expected = self.local.apply(&step);
        let mut found = self.tested.apply(&step);
        // The kernel only reports a file's last close after `close` has returned.
        if matches!(step.1, Call::Flock(_) | Call::Lock(..) | Call::TestLock(_)) && found != expected {
            wait_until(&format!("seed {}: {step:?} gives {expected:?}", self.seed), || {
                found = self.tested.apply(&step);
                found == expected
            });
        }
        let last = &self.steps[self.steps.len().saturating_sub(20)..];
        assert_eq!(found, expected, "seed {}, step {}: {step:?} after {last:?}", self.seed, self.steps.len());
        let is_durable = found.is_ok() && self.tested.is_durable(&step);
        self.steps.push(step);
        is_durable
    }

    /// Makes calls on one mount, kills it, and checks what the other one finds.
    fn crash(&mut self, victim: usize, mount: Mount) {
        let survivor = 1 - victim;
        self.compare((victim, Call::SyncRoot));
        // The acceptable states, each with its step count.
        let mut allowed = vec![(self.steps.len(), self.local.state(survivor))];
        for _ in 0..30 {
            if self.step(Some(victim)) {
                allowed.clear();
            }
            allowed.push((self.steps.len(), self.local.state(survivor)));
        }
        drop(mount);
        let found = self.tested.state(survivor);
        let Some((length, _)) = allowed.iter().find(|(_, state)| *state == found) else {
            panic!("seed {}: found {found:#?} after a kill, expected at least {:#?}", self.seed, allowed[0]);
        };
        self.steps.truncate(*length);
        self.local = World::local_after(&self.steps);
        for slot in (victim..SLOTS).step_by(2) {
            self.compare((slot, Call::Close));
        }
    }

    /// Reads all files while the bucket is unresponsive. Each read must return the right bytes or an error.
    fn read_in_outage(&self, proxy: &Proxy) {
        proxy.set_rule(|_| Some(Fault::Hang));
        std::thread::scope(|scope| {
            for (root, name) in self.tested.roots.iter().flat_map(|root| FILES.map(|name| (root, name))) {
                let Ok(expected) = fs::read(self.local.roots[0].join(name)) else { continue };
                scope.spawn(move || match fs::read(root.join(name)) {
                    Ok(found) => assert!(found == expected, "seed {}: {name} has wrong data", self.seed),
                    Err(error) => assert_eq!(error.raw_os_error(), Some(libc::EIO), "seed {}: {name}", self.seed),
                });
            }
        });
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

fn run(cluster: &Cluster, proxy: Option<&Proxy>, seed: u64) {
    let lease = if proxy.is_some() { "10" } else { "3" };
    let programs = [program(), std::env::var_os("YFS_TEST_OLDER_MOUNT").map_or_else(program, PathBuf::from)];
    let start =
        |number: usize| Mount::start_of(&programs[number], cluster, &format!("random-{number}"), &["--lease", lease]);
    let mut mounts = vec![start(0), start(1)];
    let roots = [0, 1].map(|number| mounts[number].dir.clone());
    let tested = World { roots, files: Default::default(), local: None, can_be_full: proxy.is_some() };
    let dice = Dice(Pcg64Mcg::seed_from_u64(seed));
    let faults = RandomFaults::new(variable("YFS_TEST_SECONDS").is_some());
    let mut run = Run { seed, dice, tested, local: World::local_after(&[]), steps: Vec::new(), faults };
    let (rounds, calls) = if proxy.is_some() { (2, 500) } else { short_or_long((1, 600), (3, 1000)) };
    for round in 0..rounds {
        proxy.inspect(|proxy| run.faults.start(proxy, seed * rounds + round, cluster.dir()));
        for _ in 0..calls {
            run.step(None);
        }
        let victim = run.dice.below(2) as usize;
        run.crash(victim, mounts.remove(victim));
        // A mount does not start without its bucket.
        proxy.inspect(|proxy| proxy.heal());
        mounts.insert(victim, start(victim));
    }
    if let Some(proxy) = proxy
        && variable("YFS_TEST_SECONDS").is_some()
    {
        run.read_in_outage(proxy);
        proxy.heal();
    }
    for mount in 0..2 {
        assert_eq!(run.tested.state(mount), run.local.state(mount), "seed {seed}");
    }
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn random_calls_and_kills_match_a_local_directory() {
    for seed in variable("YFS_TEST_SEED").map_or(1..=short_or_long(1, 2), |seed| seed..=seed) {
        let Some(cluster) = Cluster::small() else { return };
        run(&cluster, None, seed);
    }
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn random_calls_with_bucket_faults_match_a_local_directory() {
    let end = Instant::now() + Duration::from_secs(variable("YFS_TEST_SECONDS").unwrap_or(0));
    for seed in variable("YFS_TEST_SEED").unwrap_or(1).. {
        let Some(test) = ProxiedStore::start("1") else { return };
        run(&test.cluster, Some(&test.proxy), seed);
        assert_eq!(test.cluster.run_yfs(&["check", "--data"]), "no errors\n");
        let counts = test.proxy.counts();
        assert!(counts.faults > 0, "seed {seed}");
        eprintln!("seed {seed} has passed: {} faults in {:?}", counts.faults, counts.requests);
        if Instant::now() >= end {
            return;
        }
    }
}
