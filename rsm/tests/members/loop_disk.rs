//! A file system on a loop device, whose bytes a test can change underneath the page cache.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const BLOCK_BYTES: u64 = 4096;
const IMAGE_BYTES: u64 = 64 << 20;
const MOUNT_AND_WAIT: &str = "command -v filefrag >/dev/null && mkfs.ext4 -qF -b 4096 image >/dev/null && mkdir root \
    && mount -o loop image root && echo && read -r _";

/// The disk is mounted in the mount namespace of a child that exits when its input closes, so even a test that is
/// killed leaves no mount or loop device behind.
pub(crate) struct LoopDisk {
    holder: Child,
    image: File,
    _dir: tempfile::TempDir,
}

impl LoopDisk {
    /// Returns `None` if this machine or user cannot mount a loop device.
    pub(crate) fn mount() -> Option<LoopDisk> {
        let dir = tempfile::tempdir().expect("a directory");
        let image = File::create_new(dir.path().join("image")).expect("created");
        image.set_len(IMAGE_BYTES).expect("there is room");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT_AND_WAIT]).current_dir(&dir);
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
        let mut disk = LoopDisk { holder, image, _dir: dir };
        disk.holder.stdout.take()?.read_exact(&mut [0]).ok()?;
        Some(disk)
    }

    pub(crate) fn root(&self) -> PathBuf {
        format!("/proc/{}/cwd/root", self.holder.id()).into()
    }

    /// Inverts one byte of a file on the device, and checks that the page cache hides the change.
    pub(crate) fn flip(&self, path: &Path, offset: u64) {
        let cached = std::fs::read(path).expect("readable")[offset as usize];
        let extent = extents(path).into_iter().rfind(|extent| extent.in_file <= offset).expect("it is allocated");
        self.image.write_all_at(&[!cached], extent.on_device + offset - extent.in_file).expect("within the image");
        assert_eq!(std::fs::read(path).expect("readable")[offset as usize], cached);
    }

    /// The contents of a file as the host would find them after a reboot.
    pub(crate) fn read(&self, path: &Path) -> Vec<u8> {
        let size = std::fs::metadata(path).expect("it exists").len();
        let mut bytes = vec![0; size.next_multiple_of(BLOCK_BYTES) as usize];
        for extent in extents(path) {
            let part = &mut bytes[extent.in_file as usize..][..extent.bytes as usize];
            self.image.read_exact_at(part, extent.on_device).expect("within the image");
        }
        bytes.truncate(size as usize);
        bytes
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Waiting closes the child's input first.
        drop(self.holder.wait());
    }
}

/// A contiguous part of a file, with its offsets in bytes.
struct Extent {
    in_file: u64,
    on_device: u64,
    bytes: u64,
}

fn extents(path: &Path) -> Vec<Extent> {
    let output = Command::new("filefrag").arg("-e").arg(path).output().expect("filefrag runs");
    assert!(output.status.success(), "{output:?}");
    let mut extents = Vec::new();
    // A row counts in blocks, as in "0:  0..  9:  2065..  2074:  10:  last,eof".
    for row in String::from_utf8_lossy(&output.stdout).replace([':', '.'], " ").lines() {
        let blocks = row.split_whitespace().map_while(|word| word.parse::<u64>().ok());
        let numbers: Vec<u64> = blocks.map(|blocks| blocks * BLOCK_BYTES).collect();
        if let [_, in_file, _, on_device, _, bytes, ..] = numbers[..] {
            extents.push(Extent { in_file, on_device, bytes });
        }
    }
    extents
}
