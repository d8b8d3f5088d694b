//! Linux conventions that the kernel leaves to the file system.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{XattrFlags, getxattr, listxattr, setxattr};
use test_size::short_or_long;

use crate::cluster::Cluster;
use crate::coherence::with_mounts;
use crate::open_files::open;

/// The user and group id of an unprivileged user.
const NOBODY: u32 = 65534;

/// Reads at most 4 KiB through the kernel's page cache.
pub(crate) fn send(file: &File, mut offset: u64) -> Result<Vec<u8>, rustix::io::Errno> {
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let mut data = vec![0; rustix::fs::sendfile(writer, file, Some(&mut offset), 4096)?];
    reader.read_exact(&mut data).expect("read");
    Ok(data)
}

#[test]
fn sendfile_returns_what_another_mount_has_written() {
    with_mounts("sendfile", |mounts| {
        let [writer, reader] = mounts.each_ref().map(|mount| open(&mount.join("file")));
        writer.write_all_at(&[0; 1 << 16], 0).expect("written");
        reader.metadata().expect("the kernel learns the size");
        for round in 1..20 {
            writer.write_all_at(&[round; 4096], 0).expect("written");
            assert!(send(&reader, 0) == Ok(vec![round; 4096]), "round {round}");
        }
        // The kernel cannot drop a page while a read of it is waiting for the lock. That must not block the writer.
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for offset in [0, 1 << 15] {
                let is_over = &is_over;
                let reader = &reader;
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        send(reader, offset).expect("sent");
                    }
                });
            }
            let written = (0..short_or_long(30, 250)).try_for_each(|round| writer.write_all_at(&[round; 4096], 0));
            is_over.store(true, Ordering::Relaxed);
            written.expect("written");
        });
        writer.write_all_at(&[255; 4096], 0).expect("written");
        reader.metadata().expect("it exists");
        assert!(send(&reader, 0) == Ok(vec![255; 4096]));
    });
}

/// Runs a command as an unprivileged user, and returns its output.
fn as_nobody(command: &mut Command, dir: &Path) -> std::io::Result<String> {
    let output = command.current_dir(dir).uid(NOBODY).gid(NOBODY).output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn an_ordinary_user_removes_privileges_by_writing_and_sees_no_trusted_attributes() {
    let Some(cluster) = Cluster::small() else { return };
    fs::set_permissions(cluster.dir(), Permissions::from_mode(0o755)).expect("changed");
    let dir = cluster.mount(1);
    let file = cluster.mount(1).join("file");
    // Revision 2 of the format, with CAP_NET_RAW.
    let capabilities: Vec<u8> = [0x0200_0000_u32, 1 << 13, 0, 0, 0].into_iter().flat_map(u32::to_le_bytes).collect();
    for script in ["echo >> file", "truncate -s 1 file", "fallocate -l 100 file"] {
        for (group, before, after) in [(1234, 0o6777, 0o777), (1234, 0o2666, 0o666), (NOBODY, 0o2666, 0o2666)] {
            fs::write(&file, "text").expect("written");
            chown(&file, None, Some(group)).expect("changed");
            fs::set_permissions(&file, Permissions::from_mode(before)).expect("changed");
            setxattr(&file, "security.capability", &capabilities, XattrFlags::empty()).expect("set");
            as_nobody(Command::new("sh").args(["-c", script]), &dir).expect("sh runs");
            let mode = fs::metadata(&file).expect("it exists").mode() & 0o7777;
            let left = getxattr(&file, "security.capability", &mut [0; 64]);
            assert_eq!((mode, left), (after, Err(rustix::io::Errno::NODATA)), "{script}, mode {before:o}");
        }
    }

    for name in ["trusted.secret", "user.public"] {
        setxattr(&file, name, b"", XattrFlags::empty()).expect("set");
    }
    let mut names = [0; 64];
    let length = listxattr(&file, &mut names).expect("listed");
    assert_eq!(&names[..length], b"trusted.secret\0user.public\0");
    let mut python = Command::new("/usr/bin/python3");
    match as_nobody(python.args(["-Ic", "import os; print(*os.listxattr('file'))"]), &dir) {
        Ok(names) => assert_eq!(names, "user.public\n"),
        Err(error) => test_size::skip(&format!("the names of trusted attributes: /usr/bin/python3: {error}")),
    }
}
