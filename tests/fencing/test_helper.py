"""plumeria.sql with each driver and framework, and what it must refuse."""

import asyncio
import pickle
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass

import psycopg
import psycopg2.extras
import pymysql
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import plumeria
from plumeria.sql import (
    StaleToken,
    TokenRegressed,
    UnsafeTransaction,
    create_table,
    fence,
)
from servers import TIMEOUT, until
from stores import SQL


def on(*kinds):
    return pytest.mark.parametrize("store", kinds or SQL, indirect=True)


on_mysql = on("mysql", "mariadb")


@dataclass
class Paused:
    """A lock that passes the helper's check, and ends before the database answers."""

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


def passes(db, *locks):
    try:
        fence(db, *locks)
    except StaleToken:
        db.rollback()
        return False
    db.commit()
    return True


def check_order_of_tokens(db):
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
    check_order_of_tokens(db)


@on()
def test_readers_refuse_earlier_writers_but_not_each_other(db):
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
def test_each_slot_of_a_semaphore_and_the_lock_of_its_name_has_a_fence(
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
def test_sets_runs_and_revoke_hooks_can_fence(store, db, client, cluster, name):
    with client.lock_all([f"{name}/1", f"{name}/2"]) as held:
        assert passes(db, *held.values())
        with pytest.raises(TypeError, match="values"):
            fence(db, held)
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
        fence(db, held)
    assert not db.in_transaction


@on()
def test_the_errors_name_the_lock_and_both_tokens(db):
    assert passes(db, Paused(72))
    for valid, kind in ((False, StaleToken), (True, TokenRegressed)):
        with pytest.raises(kind) as raised:
            fence(db, Paused(4, valid=valid))
        db.rollback()
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.name, error.token, error.greatest) == ("a", 4, 72)
        assert isinstance(error, plumeria.LockLost) != valid
        assert ("lock-server restore" in str(error)) == valid


@on()
def test_autocommit_is_refused_until_a_transaction_begins(store, db):
    db = store.connect(autocommit=True)
    for _ in range(2):
        with pytest.raises(UnsafeTransaction, match="commits each statement"):
            fence(db, Paused(33))
    store.run("BEGIN", db)
    fence(db, Paused(33))
    fence(db, Paused(33))
    db.commit()


LEVELS = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]


@on("postgresql", "mysql", "mariadb")
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("has_row", [False, True])
@pytest.mark.parametrize("has_read", [False, True])
def test_a_holder_that_waited_for_a_transaction_sees_its_write_or_fails(
    store, db, level, has_row, has_read
):
    store.run("CREATE TABLE IF NOT EXISTS other (n INTEGER)")
    assert not has_row or passes(db, Paused(33))
    later = store.connect()
    store.run(f"SET TRANSACTION ISOLATION LEVEL {level}", later)
    if has_read:
        store.run("SELECT * FROM other", later)
    fence(db, Paused(33))
    with ThreadPoolExecutor() as pool:
        fenced = pool.submit(fence, later, Paused(34))
        is_waiting = not wait([fenced], 0.2).done
        store.run("UPDATE accounts SET balance = 90", db)
        db.commit()
        error = fenced.exception(TIMEOUT)
    assert is_waiting
    if store.dialect == "postgresql" and level in LEVELS[2:]:
        assert isinstance(error, psycopg.errors.SerializationFailure)
    elif store.dialect == "mysql" and level == "REPEATABLE READ" and has_read:
        # Newer versions of MariaDB report the old snapshot themselves.
        assert "snapshot" in str(error) or error.args[0] == 1020
    else:
        assert (error, store.balance(later)) == (None, 90)


@on("sqlite")
def test_sqlite_refuses_an_old_snapshot(store, db):
    store.run("PRAGMA journal_mode = WAL")
    later = store.connect()
    store.run("BEGIN", later)
    store.balance(later)
    assert passes(db, Paused(33))
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        fence(later, Paused(34))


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
        fence(db, Paused(33, "A"))


@on_mysql
def test_connections_with_different_character_sets_share_a_fence(store, db):
    latin = store.closes(pymysql.connect(**store.address, charset="latin1"))
    assert passes(db, Paused(34, "ä"))
    assert not passes(latin, Paused(33, "ä"))


def mysqlclient(store):
    driver = pytest.importorskip("MySQLdb", reason="mysqlclient is not installed")
    return driver.connect(**store.address)


def sqlite_with_own_rows(store):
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
    "sqlite-own-rows": sqlite_with_own_rows,
}


@pytest.mark.parametrize(
    "store, driver",
    [
        (next(kind for kind in SQL if kind[:4] in d.replace("psycopg", "post")), d)
        for d in DRIVERS
    ],
    indirect=["store"],
)
def test_each_driver_works_with_its_kinds_of_rows(store, db, driver):
    check_order_of_tokens(store.closes(DRIVERS[driver](store)))


@on("postgresql")
def test_objects_that_cannot_be_fenced_are_refused(store, db):
    class Unknown:
        commit, rollback, cursor = db.commit, db.rollback, db.cursor

    async def asynchronous():
        async with await psycopg.AsyncConnection.connect(store.address) as connection:
            fence(connection, Paused(33))

    with pytest.raises(TypeError, match="asynchronous"):
        asyncio.run(asynchronous())
    for wrong in (db.cursor(), engine(store), None):
        with pytest.raises(TypeError, match="connection"):
            fence(wrong, Paused(33))
    with pytest.raises(TypeError, match="dialect="):
        fence(Unknown(), Paused(33))
    with pytest.raises(TypeError, match="oracle"):
        fence(Unknown(), Paused(33), dialect="oracle")
    fence(Unknown(), Paused(33), dialect="postgresql")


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

    check_order_of_tokens(connect(engine(store)))
    with pytest.raises(UnsafeTransaction, match="commits each statement"):
        fence(connect(engine(store, isolation_level="AUTOCOMMIT")), Paused(33, "b"))


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    balance: orm.Mapped[int]


@on("postgresql")
@pytest.mark.parametrize("passed", [lambda session: session, orm.Session.connection])
def test_a_session_forgets_what_it_read_before_the_fence(store, db, passed):
    session, other = (store.closes(orm.Session(engine(store))) for _ in range(2))
    account, unrelated = session.get(Account, 7), other.get(Account, 7)
    store.run("UPDATE accounts SET balance = 90")
    fence(passed(session), Paused(34))
    assert unrelated.balance == 100
    assert account.balance == 90
    session.commit()
    account.balance -= 10
    with pytest.raises(UnsafeTransaction, match="before the fence"):
        fence(passed(session), Paused(34))


@on("postgresql")
def test_a_session_with_several_binds_must_pass_a_connection(store, db):
    default = sqlalchemy.create_engine("sqlite://")
    sessions = orm.sessionmaker(default, binds={Account: engine(store)})
    for session in map(store.closes, (sessions(), orm.scoped_session(sessions))):
        with pytest.raises(UnsafeTransaction, match="several binds"):
            fence(session, Paused(34))
        fence(session.connection(bind_arguments={"mapper": Account}), Paused(34))
        session.commit()
    assert store.run("SELECT seen FROM plumeria_fences") == [(34,)]


@on("postgresql")
def test_a_pipeline_must_begin_after_the_fence(store, db):
    for connection in (db, store.connect(autocommit=True)):
        with connection.pipeline(), pytest.raises(UnsafeTransaction, match="pipeline"):
            fence(connection, Paused(33))
    fence(db, Paused(33))
    with db.pipeline():
        db.execute("UPDATE accounts SET balance = 90")
    db.commit()
    assert store.balance() == 90


@on("postgresql")
def test_an_asynchronous_session_fences_through_run_sync(store, db, cluster, name):
    async def work():
        engine = create_async_engine(url(store), poolclass=sqlalchemy.NullPool)
        async with (
            plumeria.AsyncClient(cluster.endpoints.split(",")) as client,
            client.lock(name) as held,
            AsyncSession(engine) as session,
            session.begin(),
        ):
            await session.run_sync(fence, held)
            return held.token

    token = asyncio.run(work())
    assert store.run("SELECT seen FROM plumeria_fences") == [(token,)]


DJANGO = """
import types, django.conf, pymysql, pytest
from django.db import connection, transaction
from plumeria.sql import *
try:
    import MySQLdb
except ImportError:
    pymysql.install_as_MySQLdb()
django.conf.settings.configure(DATABASES={{"default": {database!r}}})

def held(token):
    lock = dict(name="a", token=token, shared=False, valid=False, check=lambda: None)
    return types.SimpleNamespace(**lock)

create_table(connection)
with pytest.raises(UnsafeTransaction, match="commits each statement"):
    fence(connection, held(1))
with transaction.atomic():
    fence(connection, held(34))
with pytest.raises(StaleToken), transaction.atomic():
    fence(connection, held(33))
"""


@on()
def test_django_needs_an_atomic_block(store):
    if store.dialect == "sqlite":
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": store.address}
    else:
        parts = sqlalchemy.make_url(url(store))
        database = {
            "ENGINE": f"django.db.backends.{store.dialect}",
            "HOST": parts.host,
            "PORT": parts.port,
            "USER": parts.username,
            "NAME": parts.database,
        }
    subprocess.run([sys.executable, "-c", DJANGO.format(database=database)], check=True)
    assert store.run("SELECT seen FROM plumeria_fences") == [(34,)]
