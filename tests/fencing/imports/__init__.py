"""One job in each language and in the shell, for test_job_outages.py.

Its arguments are NAME LEASE_MS GRACE_MS, and it reads LOCK_ENDPOINTS and DATABASE_URL.
It prints `calling`, and runs once per period with the given lease and grace period.
Each input line becomes a row in the `parts` table, in its own fenced transaction. The
job succeeds at end of input, and exits with status 76 if it loses its lock.
"""

import functools
import shutil
import subprocess
import sys
import time
from pathlib import Path

from builds import cache
from drivers import java, node, rust
from holders import ROOT
from servers import find

HERE = Path(__file__).parent
LANGUAGES = ("lockctl", "rust", "python", "node", "go", "java")
DAY = 86_400


@functools.cache
def command(language: str) -> list[str]:
    """Builds the job, and returns its command."""
    files = cache("fencing")
    match language:
        case "lockctl":
            # No period may end during the test.
            offset = (int(time.time()) + DAY // 2) % DAY
            return ["sh", str(HERE / "job.sh"), f"{offset}s"]
        case "rust":
            return [*rust.command("sqlx"), "import"]
        case "python":
            return [sys.executable, str(HERE / "job.py")]
        case "node":
            return [find("node"), shutil.copy(HERE / "job.mjs", node.build())]
        case "go":
            program = str(files / "go-import")
            build = [find("go"), "build", "-o", program, str(HERE / "job.go")]
            subprocess.run(build, cwd=ROOT / "clients/go/sqltest", check=True)
            return [program]
    *jvm, path = java.build()
    build = [find("javac"), "-proc:none", "-cp", path, "-d", str(files / "java-import")]
    subprocess.run([*build, HERE / "Job.java"], check=True)
    return [*jvm, f"{files}/java-import:{path}", "Job"]
