package bank;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import org.example.plumeria.Fence;
import org.example.plumeria.Guard;

/** Uses one plain connection. */
final class JdbcAdapter implements Driver.Adapter {
    private final String url;
    private final boolean autoCommit;
    private Connection connection;
    private boolean isEnclosed;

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
    public void fenced(Guard guard, int level, Runnable block) throws SQLException {
        if (level >= 0) {
            connection.setTransactionIsolation(level);
        }
        Fence.run(connection, guard, db -> block.run());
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
