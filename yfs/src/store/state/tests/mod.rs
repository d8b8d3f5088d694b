//! Tests for the replicated state machine.

mod checkpoints;
mod memory_disk;
mod races;
mod replays;
mod scripts;

use bytes::Bytes;
use rsm::StateMachine;
use rustix::fs::FileType;

use self::memory_disk::MemoryDisk;
use super::machine::Store;
use crate::model::change::{Change, Command, CopyId, Denial, Done, ExtentId, Join, MountId, Place, Record, Token};
use crate::model::inode::{Entry, Extra, Ino, Inode, Name, Time};
use crate::model::service::Block;

const LOCKS: u128 = 7;

/// A store and the number of its last op.
struct Script {
    store: Store,
    op: u64,
}

impl Default for Script {
    fn default() -> Self {
        Script { store: MemoryDisk::default().store(), op: 0 }
    }
}

impl Script {
    /// A store in the current format.
    fn with_replays() -> Self {
        let mut script = Script::default();
        for command in [Command::Upgrade { id: 1 }, Command::UsePatches, Command::UseReplays] {
            script.run(&command).expect("upgraded");
        }
        script
    }

    fn run(&mut self, command: &Command) -> Result<Done, Denial> {
        self.op += 1;
        let command = postcard::to_vec(command).expect("encoded");
        postcard::from_bytes(&self.store.apply(self.op, &command)).expect("an answer")
    }

    fn join(&mut self, session: u64) -> MountId {
        let join = Join { lock_cluster: LOCKS, session, place: Place::default(), time: Time::default() };
        match self.run(&Command::Join(join)) {
            Ok(Done::Joined(mount)) => mount,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, mount: MountId, number: u64, records: Vec<Record>) -> Result<Done, Denial> {
        self.run(&Command::Commit { mount, number, records })
    }

    /// The data of a file that is shorter than a block.
    fn data(&self, ino: Ino) -> Vec<u8> {
        match self.store.image().blocks(ino, 0, 1).pop() {
            Some((_, Block::Here(bytes))) => bytes.to_vec(),
            other => other.map(|block| panic!("{block:?}")).unwrap_or_default(),
        }
    }
}

fn file(links: u32) -> Inode {
    Inode {
        mode: FileType::RegularFile.as_raw_mode() | 0o644,
        uid: 0,
        gid: 0,
        links,
        size: 0,
        device: 0,
        accessed_at: Time::default(),
        modified_at: Time::default(),
        changed_at: Time::default(),
        extra: Extra::None,
    }
}

fn record(locks: &[(Ino, Token)], changes: Vec<Change>) -> Record {
    Record { locks: locks.to_vec(), changes }
}

fn name(text: &str) -> Name {
    Bytes::copy_from_slice(text.as_bytes())
}

fn entry(ino: Ino) -> Entry {
    Entry { ino, kind: FileType::RegularFile.as_raw_mode(), position: ino.0 }
}

fn write(ino: Ino, bytes: &[u8]) -> Change {
    Change::Write { ino, block: 0, offset: 0, bytes: Bytes::copy_from_slice(bytes) }
}
