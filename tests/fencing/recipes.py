"""The recipes of the guide, with the lines at which their holders pause."""

from holders import Recipe, ShellRecipe, block

# A pause before the first block and one before the commit need lines of their own.
POSTGRESQL = (
    Recipe(
        block("SQL databases"),
        {"start": "# start", "write": "price = 10", "commit": "# commit"},
    )
    .changed("as held:\n", "as held:\n    pass  # start\n")
    .changed("price])\n", "price])\n        pass  # commit\n")
)
# The guide's advice for MySQL: connect inside the lock, and set a timeout.
MYSQL = Recipe(
    """
import pymysql, plumeria
from plumeria.sql import create_table, fenced

client = plumeria.Client()
with client.lock("accounts/7") as held:
    db = pymysql.connect(read_default_file=os.environ["MYSQL_OPTIONS_FILE"])
    cursor = db.cursor()
    cursor.execute("SET wait_timeout = 30")
    create_table(db)
    with fenced(db, held):  # start
        cursor.execute("SELECT balance FROM accounts")
        (balance,) = cursor.fetchone()
    with fenced(db, held):  # write
        cursor.execute("UPDATE accounts SET balance = %s", [balance - 10])
        pass  # commit
    print("done")
""",
    {pause: f"# {pause}" for pause in POSTGRESQL.pauses},
)
RECIPES = {
    "postgresql": POSTGRESQL,
    "mysql": MYSQL,
    "mariadb": MYSQL,
    "sqlite": POSTGRESQL.changed('url = os.environ["DATABASE_URL"]', "import sqlite3")
    .changed(
        "psycopg.connect(url, autocommit=True)",
        'sqlite3.connect("bank.db", timeout=60)',
    )
    .changed("%s", "?"),
    "valkey": Recipe(
        block("Redis and Valkey"), {"start": '"GET"]', "write": '"SET", balance'}
    ),
    "s3": Recipe(
        block("S3"),
        {"start": "get_object", "stamp": 'found["ETag"]', "write": "-= 10"},
    ),
}
SHELL = ShellRecipe(
    block("Shell", "sh"), {"start": "SELECT balance", "write": "UPDATE accounts"}
)


class RetryRecipe(Recipe):
    stop = f"retries_left == 4 and {Recipe.stop}"


# The pause "committed" is after the commit and before the release.
RETRY = (
    RetryRecipe(
        block("SQL databases").partition("with client.lock")[0]
        + block("Retry")
        + "print('done')",
        {"start": "# start", "write": "UPDATE accounts", "committed": "# committed"},
    )
    .changed(", fenced(db, held):", ":\n          with fenced(db, held):  # start")
    .changed("        break", "          pass  # committed\n        break")
)
