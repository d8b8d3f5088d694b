"""Serves the image of a slow disk over FUSE, at the path given as the argument.

The disk handles one request at a time, has no seek time, and keeps its data in memory.
"""

import os
import stat
import sys
import tempfile
import time

from mfusepy import FUSE  # type: ignore[import-not-found]

SIZE = 8 << 30
BYTES_PER_S = 125e6
FLUSH_S = 0.005
# A read or write that arrives within this time after another request counts as queued
# behind it. Otherwise, FUSE overhead would lower the throughput.
QUEUED_S = 0.003


class Image:
    use_ns = True

    def __init__(self) -> None:
        self.data, path = tempfile.mkstemp(dir="/dev/shm")
        os.unlink(path)
        os.ftruncate(self.data, SIZE)
        self.free_at = 0.0

    def transfer(self, size: int) -> None:
        now = time.monotonic()
        is_queued = now < self.free_at + QUEUED_S
        self.free_at = (self.free_at if is_queued else now) + size / BYTES_PER_S
        time.sleep(max(0, self.free_at - now))

    def getattr(self, path: str, handle: int | None = None) -> dict[str, int]:
        return {"st_mode": stat.S_IFREG | 0o600, "st_nlink": 1, "st_size": SIZE}

    def read(self, path: str, size: int, offset: int, handle: int) -> bytes:
        self.transfer(size)
        return os.pread(self.data, size, offset)

    def write(self, path: str, data: bytes, offset: int, handle: int) -> int:
        self.transfer(len(data))
        return os.pwrite(self.data, data, offset)

    def fsync(self, path: str, only_data: int, handle: int) -> None:
        time.sleep(FLUSH_S)
        self.free_at = time.monotonic()


if __name__ == "__main__":
    # Without `direct_io`, a second read would be served from the image's page cache.
    FUSE(Image(), sys.argv[1], foreground=True, nothreads=True, direct_io=True)
