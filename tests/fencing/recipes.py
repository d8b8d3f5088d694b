"""The recipes of the guide, with the lines at which their holders pause."""

from holders import NodeRecipe, Recipe, ShellRecipe, block

SQL = {"start": "fence(db, ", "read": "SELECT balance", "write": "UPDATE accounts"}


def with_commit(heading):
    """The block commits at its end, so a pause before that needs a line of its own."""
    line = "[balance - 10])\n"
    recipe = Recipe(block(heading), SQL | {"commit": "pass  # commit"})
    return recipe.changed(line, f"{line}        pass  # commit\n")


MYSQL = Recipe(block("MySQL and MariaDB"), SQL | {"commit": "db.commit()"})
RECIPES = {
    "postgresql": with_commit("PostgreSQL"),
    "mysql": MYSQL,
    "mariadb": MYSQL,
    "sqlite": with_commit("SQLite"),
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
RETRY = RetryRecipe(
    block("PostgreSQL").partition("with client.lock")[0]
    + block("Retry")
    + "print('done')",
    {"start": "fence(db, ", "write": "UPDATE accounts", "committed": "# committed"},
).changed(
    "        break",
    "            db.commit()\n            pass  # committed\n        break",
)
NODE = NodeRecipe(
    block("Node", "js"),
    SQL | {"start": "'BEGIN'", "commit": "'COMMIT'"},
)
