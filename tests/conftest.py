"""What all suites in this directory share."""

import os
import signal


def pytest_configure():
    # No variable of the user may lead a program to another server.
    for variable in list(os.environ):
        if variable.startswith(("LOCK_", "PG", "AWS_")):
            del os.environ[variable]
    # pytest then runs the ends of the fixtures, which stop the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
