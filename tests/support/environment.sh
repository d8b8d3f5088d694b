# The environment of all tests. The scripts that start tests include this file.
# shellcheck shell=bash

checkout=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
# Tests change their working directory, so they need an absolute path.
CARGO_TARGET_DIR=$(cd "$checkout" && realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR

# The servers and tools that CI's scripts install. MariaDB also has a program mysqld, so that of MySQL comes first.
tools=$CARGO_TARGET_DIR/ci-tools
export PATH=$tools/mysql:$PATH:$tools/bin:$tools/usr/bin:$tools/servers/bin:$tools/kubernetes/bin:$tools/prometheus/bin

# Without optimisation, SQLite compiles much faster. Go would compile most packages again for each other value.
export CGO_CFLAGS=-O0
# The native module needs no interpreter for its build. PyO3 would look for one, and build again after each change of PATH.
export PYO3_NO_PYTHON=1
# Without its cache of bytecode, Python would compile its imports at each start.
unset PYTHONDONTWRITEBYTECODE
# The tests must use this checkout's server, not one that the user has installed.
unset PLUMERIA_SERVER

# LOCK_BIN is the directory with lock-server, lockctl and the native modules. If it is not set, this builds them.
need_programs() {
    if [[ -z ${LOCK_BIN:-} ]]; then
        "$checkout/tests/run" programs-build
        LOCK_BIN=$CARGO_TARGET_DIR/debug
    fi
    LOCK_BIN=$(realpath -e "$LOCK_BIN")
    export LOCK_BIN
}
