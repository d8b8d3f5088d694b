package bank;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import org.example.plumeria.Fence;
import org.example.plumeria.Hold;

/** Uses one plain connection. */
final class JdbcAdapter implements Driver.Adapter {
    private final String url;
    private final boolean autoCommit;
    private Connection connection;
    private boolean isEnclosed;
    private CompletableFuture<?> abandoned = CompletableFuture.completedFuture(null);

    JdbcAdapter(String url, boolean autoCommit) {
        this.url = url;
        this.autoCommit = autoCommit;
    }

    @Override
    public void reset() throws SQLException {
        if (connection != null) {
            connection.close();
        }
        connection = DriverManager.getConnection(url);
        connection.setAutoCommit(autoCommit);
    }

    @Override
    public void enclose() throws SQLException {
        connection.setAutoCommit(false);
        isEnclosed = true;
    }

    @Override
    public void finish(boolean commits) throws SQLException {
        if (commits) {
            connection.commit();
        } else {
            connection.rollback();
        }
        if (isEnclosed) {
            isEnclosed = false;
            connection.setAutoCommit(autoCommit);
        }
    }

    @Override
    public void fenced(Hold hold, int level, Runnable work) throws SQLException {
        if (level >= 0) {
            connection.setTransactionIsolation(level);
        }
        Connection plain = connection;
        try {
            Fence.run(plain, hold, db -> {
                connection = db;
                work.run();
            });
        } finally {
            connection = plain;
            abandoned.join();
        }
    }

    @Override
    public void withConnection(Fence.Action<SQLException> action) throws SQLException {
        action.run(connection);
    }

    @Override
    public void transact(Runnable work) throws SQLException {
        enclose();
        boolean commits = false;
        try {
            work.run();
            commits = true;
        } finally {
            finish(commits);
        }
    }

    @Override
    public Connection connection() {
        return connection;
    }

    @Override
    public void abandon(String sql) {
        Connection db = connection;
        abandoned = CompletableFuture.runAsync(() -> {
            for (int round = 0; round < 5; round++, LockSupport.parkNanos(20_000_000)) {
                try (var statement = db.createStatement()) {
                    statement.execute(sql);
                } catch (SQLException | RuntimeException e) {
                    System.err.println("ignored: " + e);
                }
            }
        });
    }

    @Override
    public void execute(String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    @Override
    public long read() throws SQLException {
        try (var statement = connection.createStatement();
                var row = statement.executeQuery("SELECT balance FROM accounts WHERE id = 7")) {
            row.next();
            return row.getLong(1);
        }
    }
}
