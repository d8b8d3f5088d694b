"""A bucket on a real S3 server, whose objects can be saved in a fixture."""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import servers

CREDENTIALS = Path(__file__).resolve().parents[2] / "yfs/tests/fixtures/bucket-credentials"


class Bucket:
    def __init__(self, endpoint: str) -> None:
        self.url = f"{endpoint}/bank"
        self.yfs_flags = ["--bucket=s3://bank/yfs", f"--endpoint={endpoint}", f"--bucket-credentials={CREDENTIALS}"]

    def _curl(self, *words: str | Path) -> str:
        command = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "--user", "test:test-secret"]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        return subprocess.check_output([*command, *words], text=True)

    def download(self, directory: Path) -> None:
        for key in re.findall("<Key>(.*?)</Key>", self._curl(self.url)):
            self._curl(f"{self.url}/{key}", "--create-dirs", "--output", directory / key)

    def upload(self, directory: Path) -> None:
        for file in filter(Path.is_file, directory.rglob("*")):
            self._curl(f"{self.url}/{file.relative_to(directory)}", "--upload-file", file)


@contextlib.contextmanager
def s3_bucket() -> Iterator[Bucket]:
    with servers.seaweedfs() as variables:
        yield Bucket(variables["AWS_ENDPOINT_URL"])
