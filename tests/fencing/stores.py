"""The data for the guide's recipes, in each kind of store."""

import json
import os
import sqlite3
from contextlib import closing
from unittest import mock

import boto3
import psycopg
import pymysql
import redis


class Sql:
    def __init__(self, address, directory, stack):
        self.address, self.directory, self.stack = address, directory, stack
        self.variables = self.prepare()
        self.admin = self.connect(autocommit=True)
        self.run("DROP TABLE IF EXISTS plumeria_fences")
        self.run("DROP TABLE IF EXISTS accounts")
        self.run("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance BIGINT)")
        self.run("INSERT INTO accounts VALUES (7, 100)")

    def connect(self, autocommit=False):
        return self.closes(self.open(autocommit))

    def closes(self, connection):
        return self.stack.enter_context(closing(connection))

    def run(self, statement, connection=None):
        with closing((connection or self.admin).cursor()) as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else None

    def balance(self, connection=None):
        return self.run("SELECT balance FROM accounts WHERE id = 7", connection)[0][0]


class Postgresql(Sql):
    dialect = "postgresql"

    def prepare(self):
        self.url = self.address
        return {"DATABASE_URL": self.address}

    def open(self, autocommit):
        return psycopg.connect(self.address, autocommit=autocommit)


class Mysql(Sql):
    dialect = "mysql"

    def prepare(self):
        self.url = "mysql://{user}@{host}:{port}/{database}".format(**self.address)
        options = "".join(f"{key}={value}\n" for key, value in self.address.items())
        (self.directory / "my.cnf").write_text(f"[client]\n{options}")
        return {"MYSQL_OPTIONS_FILE": str(self.directory / "my.cnf")}

    def open(self, autocommit):
        return pymysql.connect(**self.address, autocommit=autocommit)


class Sqlite(Sql):
    dialect = "sqlite"

    def prepare(self):
        self.address = str(self.directory / "bank.db")
        self.url = f"sqlite://{self.address}"
        return {}

    def open(self, autocommit):
        level = None if autocommit else "DEFERRED"
        return sqlite3.connect(
            self.address, timeout=60, isolation_level=level, check_same_thread=False
        )


class Valkey:
    def __init__(self, url, directory, stack):
        self.variables = {"REDIS_URL": url}
        self.redis = stack.enter_context(redis.from_url(url))
        self.redis.flushall()
        self.redis.set("{accounts/7}:balance", 100)

    def balance(self):
        return int(self.redis.get("{accounts/7}:balance"))


class S3:
    where = {"Bucket": "bank", "Key": "accounts/7.json"}

    def __init__(self, variables, directory, stack):
        self.variables = variables
        stack.enter_context(mock.patch.dict(os.environ, variables))
        self.s3 = boto3.Session().client(
            "s3", endpoint_url=variables["AWS_ENDPOINT_URL"]
        )
        self.s3.delete_object(**self.where)
        account = json.dumps({"balance": 100, "token": 0})
        self.s3.put_object(**self.where, Body=account, IfNoneMatch="*")

    def balance(self):
        return json.load(self.s3.get_object(**self.where)["Body"])["balance"]


KINDS = {
    "postgresql": Postgresql,
    "mysql": Mysql,
    "mariadb": Mysql,
    "sqlite": Sqlite,
    "valkey": Valkey,
    "s3": S3,
}
SQL = ["postgresql", "mysql", "mariadb", "sqlite"]
