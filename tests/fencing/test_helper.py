"""plumeria.sql with each driver and framework, and what it must reject."""

import asyncio
import contextlib
import pickle
import sqlite3
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass

import psycopg
import psycopg2.extras
import pymysql
import pytest
import sqlalchemy
from sqlalchemy import orm

import plumeria
from plumeria.sql import (
    Adapter,
    StaleToken,
    TokenRegressed,
    UnsafeTransaction,
    create_table,
    fenced,
)
from servers import TIMEOUT, until
from stores import SQL


def on(*kinds):
    return pytest.mark.parametrize("store", kinds or SQL, indirect=True)


on_mysql = on("mysql", "mariadb")


@dataclass
class Paused:
    """A lock that passes the helper's check but is lost before the database replies."""

    token: int
    name: str = "a"
    shared: bool = False
    valid: bool = False

    def check(self):
        pass


@pytest.fixture
def db(store):
    create_table(store.admin)
    return store.connect()


def enter(db, *locks):
    with fenced(db, *locks):
        pass


def passes(db, *locks):
    try:
        enter(db, *locks)
    except StaleToken:
        return False
    return True


def check_token_order(db):
    tokens = [33, 33, 2**53 - 1, 2**53 - 2, 33]
    assert [passes(db, Paused(token)) for token in tokens] == [1, 1, 1, 0, 0]


@on("postgresql")
def test_two_programs_can_create_the_table_at_the_same_time(store):
    first, second = store.connect(), store.connect()
    first.execute("SELECT 1")
    create_table(first)
    with ThreadPoolExecutor() as pool:
        creating = pool.submit(create_table, second)
        blocked = "SELECT 1 FROM pg_locks WHERE NOT granted"
        until(lambda: store.run(blocked), "the wait of the second program")
        first.commit()
        creating.result(TIMEOUT)
    assert passes(second, Paused(33))


@on()
def test_a_smaller_token_is_refused_and_an_equal_one_is_not(db):
    check_token_order(db)


@on()
def test_readers_fence_out_earlier_writers_but_not_each_other(db):
    steps = [(5, False), (8, True), (7, True), (5, False), (9, False), (8, True)]
    passed = [passes(db, Paused(token, shared=shared)) for token, shared in steps]
    assert passed == [True, True, True, False, True, False]


@on()
def test_names_that_a_collation_would_merge_have_their_own_fences(db):
    longest = "🔒" * 63 + "ab"
    names = [
        "a",
        "A",
        "a ",
        "ä",
        "a\u0308",
        "%s :slot ?'\\",
        longest + "c",
        longest + "d",
    ]
    for token, name in zip(range(99, 0, -1), names, strict=False):
        assert passes(db, Paused(token, name)), name
        assert not passes(db, Paused(token - 1, name)), name


@on()
def test_each_semaphore_slot_and_the_lock_of_the_same_name_has_its_own_fence(
    store, db, client, name
):
    semaphore = client.semaphore(name, 2)
    with client.lock(name) as held, semaphore as first, semaphore as second:
        assert all(passes(db, lock) for lock in (second, first, held))
        tokens = [(-1, held.token), (0, first.token), (1, second.token)]
    assert (
        store.run("SELECT slot, written FROM plumeria_fences ORDER BY slot") == tokens
    )


@on("sqlite")
def test_lock_sets_job_runs_and_revoke_hooks_can_be_fenced(
    store, db, client, cluster, name
):
    with client.lock_all([f"{name}/1", f"{name}/2"]) as held:
        assert passes(db, *held.values())
        with pytest.raises(TypeError, match="values"):
            enter(db, held)
    client.run_once(f"{name}/3", lambda run: passes(db, run), period=3600)
    endpoints = cluster.endpoints.split(",")
    with plumeria.Client(endpoints, on_revoke=lambda r: passes(db, r)) as caching:
        with caching.lock(f"{name}/4"):
            pass
        with client.lock(f"{name}/4"):
            assert store.run("SELECT COUNT(*) FROM plumeria_fences") == [(4,)]


@on("sqlite")
def test_a_released_lock_is_refused_without_a_statement(store, db, client, name):
    with client.lock(name) as held:
        pass
    with pytest.raises(plumeria.LockLost):
        enter(db, held)
    assert not db.in_transaction


@on()
def test_the_errors_name_the_lock_and_both_tokens(db):
    assert passes(db, Paused(72))
    for valid, kind in ((False, StaleToken), (True, TokenRegressed)):
        with pytest.raises(kind) as raised:
            enter(db, Paused(4, valid=valid))
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.name, error.token, error.greatest) == ("a", 4, 72)
        assert isinstance(error, plumeria.LockLost) != valid
        assert ("lock-server restore" in str(error)) == valid


LEVELS = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]


@on("postgresql", "mysql", "mariadb")
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("has_row", [False, True])
def test_a_holder_that_waited_for_a_transaction_sees_its_write(
    store, db, level, has_row
):
    assert not has_row or passes(db, Paused(33))
    later = store.connect()
    scope = "CHARACTERISTICS AS " if store.dialect == "postgresql" else ""
    store.run(f"SET SESSION {scope}TRANSACTION ISOLATION LEVEL {level}", later)
    later.commit()

    def read():
        with fenced(later, Paused(34)):
            return store.balance(later)

    with ThreadPoolExecutor() as pool, fenced(db, Paused(33)):
        reading = pool.submit(read)
        is_waiting = not wait([reading], 0.2).done
        store.run("UPDATE accounts SET balance = 90", db)
    assert is_waiting and reading.result() == 90


@on("mysql")
def test_an_adapter_whose_transaction_has_an_old_snapshot_is_refused(store, db):
    later = store.connect()
    cursor = later.cursor()

    def run(_, statement, values):
        changed = cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else changed

    store.balance(later)
    assert passes(db, Paused(33))
    with pytest.raises(UnsafeTransaction, match="snapshot"):
        enter(Adapter("mysql", contextlib.nullcontext, run), Paused(34))


@on("postgresql", "mysql", "mariadb")
def test_readers_that_name_their_locks_in_any_order_all_pass(store, db):
    def read(db, names):
        locks = [Paused(5, name, shared=True) for name in names]
        return all(passes(db, *locks) for _ in range(30))

    assert read(db, "abc")
    with ThreadPoolExecutor() as pool:
        orders = ["abc", "cba", "b"]
        assert all(pool.map(read, [store.connect() for _ in orders], orders))


@on_mysql
@pytest.mark.parametrize(
    "change",
    [
        "MODIFY name VARCHAR(255) COLLATE utf8mb4_general_ci",
        "MODIFY name VARBINARY(2)",
        "ENGINE=MyISAM",
        "DROP PRIMARY KEY",
    ],
)
def test_a_wrong_table_is_refused_in_mysql(store, db, change):
    store.run(f"ALTER TABLE plumeria_fences {change}")
    store.run("SET sql_mode = ''", db)
    with pytest.raises(UnsafeTransaction, match="create_table"):
        for name in ("abc", "abc", "ABC"):
            passes(db, Paused(33, name))


@on("sqlite")
def test_a_collation_that_merges_names_is_refused(store):
    store.run(
        "CREATE TABLE plumeria_fences "
        "(name TEXT COLLATE NOCASE, slot, seen, written, PRIMARY KEY (name, slot))"
    )
    db = store.connect()
    assert passes(db, Paused(34, "a"))
    with pytest.raises(UnsafeTransaction, match="byte by byte"):
        enter(db, Paused(33, "A"))


@on_mysql
def test_connections_with_different_character_sets_share_a_fence(store, db):
    latin = store.closes(pymysql.connect(**store.address, charset="latin1"))
    assert passes(db, Paused(34, "ä"))
    assert not passes(latin, Paused(33, "ä"))


def mysqlclient(store):
    driver = pytest.importorskip("MySQLdb", reason="mysqlclient is not installed")
    return driver.connect(**store.address)


def sqlite_with_custom_rows(store):
    db = sqlite3.connect(store.address)
    db.row_factory = lambda cursor, row: object()
    return db


DRIVERS = {
    "psycopg-dict": lambda s: psycopg.connect(
        s.address, row_factory=psycopg.rows.dict_row
    ),
    "psycopg-scalar": lambda s: psycopg.connect(
        s.address, row_factory=psycopg.rows.scalar_row
    ),
    "psycopg-raw": lambda s: psycopg.connect(
        s.address, cursor_factory=psycopg.RawCursor
    ),
    "psycopg-client": lambda s: psycopg.connect(
        s.address, cursor_factory=psycopg.ClientCursor
    ),
    "psycopg2": lambda s: psycopg2.connect(s.address),
    "psycopg2-dict": lambda s: psycopg2.connect(
        s.address, cursor_factory=psycopg2.extras.DictCursor
    ),
    "psycopg2-real-dict": lambda s: psycopg2.connect(
        s.address, cursor_factory=psycopg2.extras.RealDictCursor
    ),
    "pymysql-dict": lambda s: pymysql.connect(
        **s.address, cursorclass=pymysql.cursors.SSDictCursor
    ),
    "mysqlclient": mysqlclient,
    "sqlite-own-rows": sqlite_with_custom_rows,
}


@pytest.mark.parametrize(
    "store, driver",
    [
        (next(kind for kind in SQL if kind[:4] in d.replace("psycopg", "post")), d)
        for d in DRIVERS
    ],
    indirect=["store"],
)
def test_each_driver_works_with_all_its_row_types(store, db, driver):
    check_token_order(store.closes(DRIVERS[driver](store)))


@on("postgresql")
def test_an_async_connection_with_raw_cursors_is_fenced(store, db):
    async def write():
        raw = {"cursor_factory": psycopg.AsyncRawCursor}
        async with (
            await psycopg.AsyncConnection.connect(store.address, **raw) as connection,
            fenced(connection, Paused(33)) as tx,
        ):
            await tx.execute("UPDATE accounts SET balance = $1", [7])

    asyncio.run(write())
    assert store.balance() == 7


@on("postgresql")
def test_objects_that_cannot_be_fenced_are_refused(store, db):
    class Unknown:
        commit, rollback, cursor = db.commit, db.rollback, db.cursor

    async def asynchronous():
        async with await psycopg.AsyncConnection.connect(store.address) as connection:
            enter(connection, Paused(33))

    with pytest.raises(TypeError, match="asynchronous"):
        asyncio.run(asynchronous())
    for wrong in (db.cursor(), engine(store), None):
        with pytest.raises(TypeError, match="connection"):
            enter(wrong, Paused(33))
    with pytest.raises(TypeError, match="Adapter"):
        enter(Unknown(), Paused(33))
    with pytest.raises(TypeError, match="oracle"):
        create_table(Unknown(), dialect="oracle")


def url(store):
    if store.dialect == "mysql":
        return "mysql+pymysql://{user}@{host}:{port}/{database}".format(**store.address)
    if store.dialect == "sqlite":
        return f"sqlite:///{store.address}"
    return store.address.replace("postgresql:", "postgresql+psycopg:")


def engine(store, **options):
    return sqlalchemy.create_engine(
        url(store), poolclass=sqlalchemy.NullPool, **options
    )


@on()
@pytest.mark.parametrize("kind", ["connection", "session", "scoped_session"])
def test_sqlalchemy_commits_the_fence_and_is_refused_in_autocommit(store, db, kind):
    def connect(engine):
        if kind == "scoped_session":
            return store.closes(orm.scoped_session(orm.sessionmaker(engine)))
        return store.closes(
            orm.Session(engine) if kind == "session" else engine.connect()
        )

    check_token_order(connect(engine(store)))
    with pytest.raises(UnsafeTransaction, match="in autocommit mode"):
        enter(connect(engine(store, isolation_level="AUTOCOMMIT")), Paused(33, "b"))


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    balance: orm.Mapped[int]


@on("postgresql")
def test_a_session_forgets_what_it_read_before_the_fence(store, db):
    sessions = orm.sessionmaker(engine(store), expire_on_commit=False)
    session, other = (store.closes(sessions()) for _ in range(2))
    account, unrelated = session.get(Account, 7), other.get(Account, 7)
    session.commit()
    store.run("UPDATE accounts SET balance = 90")
    with fenced(session, Paused(34)):
        assert (account.balance, unrelated.balance) == (90, 100)


@on("postgresql")
def test_a_session_with_several_binds_is_refused(store, db):
    default = sqlalchemy.create_engine("sqlite://")
    sessions = orm.sessionmaker(default, binds={Account: engine(store)})
    for session in map(store.closes, (sessions(), orm.scoped_session(sessions))):
        with pytest.raises(UnsafeTransaction, match="several binds"):
            enter(session, Paused(34))


@on("postgresql")
def test_a_pipeline_must_begin_after_the_fence(store, db):
    for connection in (db, store.connect(autocommit=True)):
        with connection.pipeline(), pytest.raises(UnsafeTransaction, match="pipeline"):
            enter(connection, Paused(33))
    with fenced(db, Paused(33)), db.pipeline():
        db.execute("UPDATE accounts SET balance = 90")
    assert store.balance() == 90
