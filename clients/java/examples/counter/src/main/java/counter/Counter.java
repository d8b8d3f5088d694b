package counter;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import org.example.plumeria.Fence;
import org.example.plumeria.Plumeria;

/** Increments a counter in SQLite under a fenced lock. See docs/tutorial.md. */
public final class Counter {
    private Counter() {}

    public static void main(String[] arguments) throws InterruptedException, SQLException {
        try (var client = Plumeria.connect();
                var db = DriverManager.getConnection("jdbc:sqlite:tutorial.db?busy_timeout=60000");
                var sql = db.createStatement()) {
            Fence.createTable(db);
            sql.executeUpdate("CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n");

            try (var guard = client.acquire("counter", Duration.ofSeconds(30))) {
                // Throws if a later holder has been here.
                long count = Fence.call(db, guard, Counter::increment);
                System.out.println("the counter is " + count);
            }
        }
    }

    private static long increment(Connection db) throws SQLException {
        try (var sql = db.createStatement();
                var row = sql.executeQuery("SELECT n FROM counter")) {
            row.next();
            long count = row.getLong("n") + 1;
            sql.executeUpdate("UPDATE counter SET n = " + count);
            return count;
        }
    }
}
