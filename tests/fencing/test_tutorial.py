"""The tutorial's counter keeps its database when its cluster restarts."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

from samples import samples
from servers import clean_environment


def test_the_counter_continues_after_a_restart_of_the_cluster(tmp_path: Path) -> None:
    program, _ = samples("docs/tutorial.md", "python")
    (tmp_path / "count.py").write_text(program)

    def count_in_a_new_cluster(times: int) -> list[str]:
        script = " && ".join([shlex.join([sys.executable, "count.py"])] * times)
        command = ["lock-server", "dev", "--base-port=0", "--exec", script]
        output = subprocess.check_output(
            command, cwd=tmp_path, env=clean_environment(), text=True
        )
        return re.findall(r"the counter is (\d+)", output)

    assert count_in_a_new_cluster(3) == ["1", "2", "3"]
    assert count_in_a_new_cluster(1) == ["4"]
