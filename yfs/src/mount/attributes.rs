//! Inode attributes and extended attributes.

use bytes::Bytes;
use lock_client::Mode;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::edit::Edit;
use super::kernel_cache::Attributes;
use super::open_files::Reference;
use super::privileges::Caller;
use super::session::Session;
use crate::model::inode::{Ino, Inode, Name, Time};
use crate::model::limits::{ATTRIBUTE_MAX_BYTES, ATTRIBUTES_MAX_BYTES, NAME_MAX_BYTES};

const PERMISSIONS: u32 = 0o7777;

/// A new value for a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewTime {
    Now,
    At(Time),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewAttributes {
    pub(crate) permissions: Option<u32>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    pub(crate) size: Option<u64>,
    pub(crate) accessed_at: Option<NewTime>,
    pub(crate) modified_at: Option<NewTime>,
}

impl NewTime {
    fn resolve(self, now: Time) -> Time {
        match self {
            NewTime::Now => now,
            NewTime::At(time) => time,
        }
    }
}

impl NewAttributes {
    /// Applies the attributes that are set to an inode, whose `changed_at` must already be this operation's time.
    fn apply_to(self, inode: &mut Inode, caller: Caller) {
        let now = inode.changed_at;
        // Changing the size or owner can clear the set-group-id bit. That depends on the old group, so do it first.
        if self.size.is_some() || self.uid.is_some() || self.gid.is_some() {
            inode.mode = caller.mode_after_change(inode);
        }

        if let Some(size) = self.size {
            inode.size = size;
            inode.modified_at = now;
        }
        if let Some(permissions) = self.permissions {
            inode.mode = (inode.mode & !PERMISSIONS) | (permissions & PERMISSIONS);
        }
        inode.uid = self.uid.unwrap_or(inode.uid);
        inode.gid = self.gid.unwrap_or(inode.gid);
        if let Some(time) = self.accessed_at {
            inode.accessed_at = time.resolve(now);
        }
        if let Some(time) = self.modified_at {
            inode.modified_at = time.resolve(now);
        }
    }
}

/// Whether an extended attribute may or must exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exists {
    Any,
    No,
    Yes,
}

impl Session {
    /// An inode's current state.
    pub(crate) async fn inode(&self, ino: Ino) -> Result<Inode, Errno> {
        let held = self.hold(ino, Mode::Shared).await?;
        let inode = held.inode();
        held.check()?;
        Ok(inode)
    }

    /// Returns an inode's state for the kernel, and how long the kernel may cache it.
    pub(crate) async fn attributes_for_kernel(&self, ino: Ino, reference: Reference) -> Result<Attributes, Errno> {
        self.pages.wait_until_dropped(ino).await;
        let held = self.hold(ino, Mode::Shared).await?;
        let inode = held.inode();
        let filled_bytes = self.filled_bytes(&held).await?;
        held.check()?;
        self.open_files.look_up(&held, reference)?;
        Ok(Attributes { ino, inode, filled_bytes, valid_for: self.kernel.lend(ino) })
    }

    /// Changes attributes, and returns the new state.
    pub(crate) async fn set_attributes(&self, ino: Ino, new: NewAttributes, caller: Caller) -> Result<Inode, Errno> {
        self.log.wait_for_room().await?;
        let held = self.hold(ino, Mode::Exclusive).await?;
        if let Some(size) = new.size {
            match held.cache().inode.kind() {
                FileType::RegularFile => {}
                FileType::Directory => return Err(Errno::ISDIR),
                _ => return Err(Errno::INVAL),
            }
            self.before_resize(&held, size).await?;
        }
        held.check()?;

        let mut edit = Edit::new(self, [&held]);
        if let Some(size) = new.size {
            held.cache().on_resize(size);
            // Data beyond the new end must read as zeros if the file grows again.
            let is_truncation = size < held.cache().inode.size;
            if is_truncation {
                edit.clear(&held, size, u64::MAX);
            }
        }
        edit.update(&held, |inode| new.apply_to(inode, caller));
        edit.finish();
        Ok(held.inode())
    }

    /// The value of an extended attribute.
    pub(crate) async fn attribute(&self, ino: Ino, name: &Name) -> Result<Bytes, Errno> {
        let held = self.hold(ino, Mode::Shared).await?;
        let value = held.cache().attributes.get(name).cloned();
        held.check()?;
        value.ok_or(Errno::NODATA)
    }

    /// The names of all extended attributes.
    pub(crate) async fn attributes(&self, ino: Ino) -> Result<Vec<Name>, Errno> {
        let held = self.hold(ino, Mode::Shared).await?;
        let names = held.cache().attributes.keys().cloned().collect();
        held.check()?;
        Ok(names)
    }

    /// Sets an extended attribute, or removes it if there is no value. `exists` says whether the attribute must already
    /// exist. The errors are those of setxattr(2).
    pub(crate) async fn set_attribute(
        &self,
        ino: Ino,
        name: &Name,
        value: Option<Bytes>,
        exists: Exists,
    ) -> Result<(), Errno> {
        if name.len() > NAME_MAX_BYTES {
            return Err(Errno::RANGE);
        }
        if value.as_ref().is_some_and(|value| value.len() > ATTRIBUTE_MAX_BYTES) {
            return Err(Errno::TOOBIG);
        }

        // The mount's log holds the changes that the store does not have yet. The edit below appends to that log and
        // cannot wait, so wait for room first.
        self.log.wait_for_room().await?;
        // Removing an attribute frees space, so it must work even if the store is full.
        if value.is_some() {
            self.check_space()?;
        }
        let held = self.hold(ino, Mode::Exclusive).await?;
        let (is_present, other_attributes_bytes) = {
            let cache = held.cache();
            let others = cache.attributes.iter().filter(|(other, _)| *other != name);
            let bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
            (cache.attributes.contains_key(name), bytes)
        };
        if is_present && exists == Exists::No {
            return Err(Errno::EXIST);
        }
        if !is_present && exists == Exists::Yes {
            return Err(Errno::NODATA);
        }
        if let Some(value) = &value
            && other_attributes_bytes + name.len() + value.len() > ATTRIBUTES_MAX_BYTES
        {
            return Err(Errno::NOSPC);
        }

        // The lock may have been lost during the waits above.
        held.check()?;
        let mut edit = Edit::new(self, [&held]);
        edit.set_attribute(&held, name, value);
        // An empty update advances the inode's change time.
        edit.update(&held, |_| {});
        edit.finish();
        Ok(())
    }
}
