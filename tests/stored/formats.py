"""Reads the format numbers of stored files, independently of the code under test. nvm-log/FORMAT.md has the offsets."""

import re
import struct
from pathlib import Path

# The offsets of the control record's four copies, for each log format.
CONTROL_OFFSETS = {2: (0x4000, 0x9000, 0xE000, 0x13000), 3: (0x40000, 0x50000, 0x60000, 0x70000)}
CONTROL_HEADER_BYTES = 512
# In postcard: `Some`, round 0, the proposer, its incarnation, and the number of a later view.
VOTE_IN_ROUND_0 = re.compile(rb"\x01\x00[\x01-\x03][\x80-\xff]{15,18}[\x01-\x7f][\x02-\x7f]")
# The upper 64 bits of an incarnation that begins with `1 << 127`.
RESERVED_INCARNATION = b"\x80" * 8 + b"\x02"
# In postcard: a yfs database's format, op and hash, the id of its lock cluster, and the count of such clusters.
YFS_HEAD = re.compile(
    rb"([\x02-\x7f])[\x80-\xff]?[\x00-\x7f][\x80-\xff]{7,9}[\x01-\x7f][\x80-\xff]{16,18}[\x01-\x7f]\x01"
)
# In postcard: a range from `1 << 63` to the greatest number, which is a wait for `flock`.
YFS_WAIT = b"\x80" * 9 + b"\x01" + b"\xff" * 9 + b"\x01"
MARKER_FILES = ("committed", "flushed", "current-memory", "diverged", "replaced")


class Store:
    """The newest control record of a member's data directory or memory directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        records = []
        with (directory / "store").open("rb") as file:
            (self.log_format,) = struct.unpack_from("<I", file.read(12), 8)
            for offset in CONTROL_OFFSETS[self.log_format]:
                file.seek(offset)
                records.append(file.read(4096))
        self._record = max(records, key=lambda record: struct.unpack_from("<Q", record, 8))
        (length,) = struct.unpack_from("<I", self._record, 16)
        self.control = self._record[CONTROL_HEADER_BYTES:][:length]

    def snapshot(self) -> bytes:
        """The file of the newest durable snapshot, or nothing."""
        a, b = (struct.unpack_from("<Q", self._record, offset)[0] for offset in (136, 184))
        if a == b == 0:
            return b""
        return (self.directory / ("snapshot-a" if a > b else "snapshot-b")).read_bytes()

    def formats(self) -> set[str]:
        found = {f"log {self.log_format}", f"control record {self.control[0]}"}
        if self.control[0] == 5:
            found |= {f"level {self.control[1]}", f"control record {self.control[5]}"}
        if match := re.search(rb"PLUMLK\0(.)", self.snapshot(), re.DOTALL):
            found.add(f"snapshot {match[1][0]}")
        if VOTE_IN_ROUND_0.search(self.control):
            found.add("round 0")
        if RESERVED_INCARNATION in self.control:
            found.add("reserved incarnation")
        return found | {name for name in MARKER_FILES if (self.directory / name).exists()}


def formats_in(directory: Path) -> set[str]:
    """The formats of all stores and of the backup in an unpacked fixture."""
    found = {name for store in directory.glob("*/store") for name in Store(store.parent).formats()}
    if (backup := directory / "backup").is_file():
        found.add(f"backup {backup.read_bytes().removeprefix(b'PLUMBAK')[0]}")
    return found


def yfs_formats_in(directory: Path) -> set[str]:
    """The formats of the yfs store and its bucket in an unpacked fixture."""
    store = directory / "store-1"
    log, database = (store / "store").read_bytes(), (store / "state.redb").read_bytes()
    found = {f"store {number[0]}" for number in YFS_HEAD.findall(database)}
    if YFS_WAIT in log:
        found.add("wait")
    for extent in store.glob("extents/*-*"):
        if extent.read_bytes()[-20:-4] == struct.pack("<QQ", *map(int, extent.name.split("-"))):
            found.add("extent label")
    return found | {f"bucket {path.name}" for path in directory.glob("bucket/yfs/*/*") if path.is_file()}
