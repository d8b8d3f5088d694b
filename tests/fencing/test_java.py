"""The JDBC helper, whose scenarios are in the Java library's tests."""

import shutil
import subprocess
from pathlib import Path

import pytest

import servers
from builds import PROGRAMS

JAVA = Path(__file__).parents[2] / "clients/java"


@pytest.mark.skipif(not shutil.which("mvn"), reason="no mvn")
@pytest.mark.timeout(900)
def test_the_jdbc_fence_holds_in_postgresql_and_mariadb():
    try:
        with servers.postgresql() as url, servers.mysql("mariadbd") as mariadb:
            urls = [
                f"jdbc:postgresql://{url.partition('@')[2]}?user=test",
                "jdbc:mariadb://{host}:{port}/{database}?user={user}&sslMode=DISABLED".format(
                    **mariadb
                ),
            ]
            command = ["flock", "pom.xml", "mvn", "-B", "test"]
            command.append("-Dtest=FenceTest,FakesTest,LateStatementsTest")
            command.append("-Dsurefire.failIfNoSpecifiedTests=false")
            variables = servers.clean_environment(PLUMERIA_JDBC_URLS=" ".join(urls))
            variables["LOCK_BIN"] = str(PROGRAMS)
            result = subprocess.run(
                command, cwd=JAVA, env=variables, capture_output=True, text=True
            )
    except servers.Missing as missing:
        pytest.skip(str(missing))
    assert "Tests run: 23, Failures: 0, Errors: 0" in result.stdout, result.stdout
