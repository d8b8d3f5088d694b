package bank;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintStream;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.FutureTask;
import org.example.plumeria.Fence;
import org.example.plumeria.FenceException;
import org.example.plumeria.Guard;
import org.example.plumeria.Hold;
import org.example.plumeria.LockLostException;
import org.example.plumeria.Mode;
import org.example.plumeria.Plumeria;
import org.example.plumeria.junit.RolledBackTransaction;
import org.springframework.transaction.IllegalTransactionStateException;

/** Executes the scenarios in tests/fencing, line by line. The argument selects the adapter. */
final class Driver {
    private static final Scanner INPUT = new Scanner(System.in, UTF_8);
    private static final PrintStream OUTPUT = System.out;
    private static final Map<String, Integer> LEVELS = Map.of(
            "read uncommitted", Connection.TRANSACTION_READ_UNCOMMITTED,
            "read committed", Connection.TRANSACTION_READ_COMMITTED,
            "repeatable read", Connection.TRANSACTION_REPEATABLE_READ,
            "serializable", Connection.TRANSACTION_SERIALIZABLE);

    private final Plumeria client;
    private final Plumeria strict = Plumeria.builder().strict(true).build();
    private final Adapter adapter;
    private Guard guard;
    private PreparedStatement kept;

    interface Adapter {
        void reset() throws SQLException;

        void enclose() throws SQLException;

        void finish(boolean commits) throws SQLException;

        /** Runs a fenced transaction. A level of -1 selects the default isolation level. */
        void fenced(Hold hold, int level, Runnable work) throws SQLException;

        /** Runs the action on a connection without a transaction. */
        void withConnection(Fence.Action<SQLException> action) throws SQLException;

        void execute(String sql) throws SQLException;

        /** Runs a plain or nested transaction. */
        void transact(Runnable work) throws SQLException;

        /** Returns the open transaction's connection. */
        Connection connection();

        long read() throws SQLException;

        /** Uses the pool outside the transaction. */
        default void traffic() {}

        /** Starts a thread that outlives the callback and uses its connection, if the callback is given one. */
        default void abandon(String sql) {}

        default void write(long balance) throws SQLException {
            execute("UPDATE accounts SET balance = " + balance + " WHERE id = 7");
        }
    }

    private Driver(Plumeria client, String name) {
        this.client = client;
        adapter = switch (name) {
            case "jdbc" -> new JdbcAdapter(url("mariadb"), true);
            case "jdbc_manual_commit" -> new JdbcAdapter(url("mysql"), false);
            case "jdbc_template" -> new SpringAdapter(url("mariadb"), false);
            case "jpa" -> new SpringAdapter(url("mariadb"), true);
            default -> throw new IllegalArgumentException(name);
        };
    }

    public static void main(String[] arguments) throws InterruptedException {
        // The libraries log to standard output, which is needed for the responses.
        System.setOut(System.err);
        try (Plumeria client = Plumeria.builder().lease(Duration.ofHours(1)).build()) {
            Driver driver = new Driver(client, arguments[0]);
            while (INPUT.hasNextLine()) {
                try {
                    OUTPUT.println(driver.handleCommand(INPUT.nextLine()));
                } catch (SQLException | RuntimeException e) {
                    OUTPUT.println(("error " + kind(e) + " " + e + " " + e.getCause()).replace('\n', ' '));
                }
            }
        }
    }

    /** Converts DATABASE_URL to a JDBC URL. The argument selects one of the two MySQL drivers. */
    static String url(String mysqlDriver) {
        URI url = URI.create(System.getenv("DATABASE_URL"));
        String rest = "://" + url.getHost() + ":" + url.getPort() + url.getPath() + "?user=" + url.getUserInfo();
        return switch (url.getScheme()) {
            case "sqlite" -> "jdbc:sqlite:" + url.getPath() + "?busy_timeout=60000";
            case "mysql" -> "jdbc:" + mysqlDriver + rest + "&useSSL=false";
            default ->
                "jdbc:postgresql" + rest + "&sslmode=disable"
                        + (System.getenv("PGBOUNCER") == null ? "" : "&prepareThreshold=0");
        };
    }

    private String handleCommand(String line) throws SQLException, InterruptedException {
        String verb = line.split(" ", 2)[0];
        String argument = line.substring(verb.length()).strip();
        switch (verb) {
            case "reset" -> adapter.reset();
            case "lock" -> guard = client.acquire(argument);
            case "strict" -> guard = strict.acquire(argument);
            case "enclose" -> adapter.enclose();
            case "begin" -> adapter.fenced(guard, LEVELS.getOrDefault(argument, -1), this::runBody);
            case "set" ->
                client.request(argument + "/a")
                        .and(argument + "/b", Mode.SHARED)
                        .use(set -> adapter.fenced(set, -1, this::runBody));
            case "all" -> {
                var names = argument.split(" ", -1);
                var request = client.request(names[0]);
                for (int i = 1; i < names.length; i++) {
                    request = request.and(names[i], Mode.EXCLUSIVE);
                }
                request.use(set -> adapter.fenced(set, -1, this::runBody));
            }
            case "permit" -> client.semaphore(argument, 1).use(permit -> adapter.fenced(permit, -1, this::runBody));
            case "create" -> adapter.withConnection(db -> createTable(db, argument));
            case "fence" -> Fence.enter(adapter.connection(), guard, guard);
            case "test" -> {
                adapter.enclose();
                RolledBackTransaction.declare();
            }
            case "commit", "rollback" -> adapter.finish(verb.equals("commit"));
            case "write" -> adapter.write(Long.parseLong(argument));
            case "sql" -> adapter.execute(argument);
            case "plain" -> adapter.transact(this::runBody);
            case "keep" -> kept = adapter.connection().prepareStatement(argument);
            case "kept" -> kept.execute();
            case "start" ->
                new Thread(new FutureTask<>(adapter.connection().prepareStatement(argument)::execute)).start();
            case "stream", "cursor" -> {
                var query = adapter.connection().prepareStatement(argument);
                query.setFetchSize(1000);
                long sum = 0;
                for (var rows = query.executeQuery(); rows.next() && verb.equals("stream"); ) {
                    sum += rows.getLong(1);
                }
                return "ok " + sum;
            }
            case "traffic" -> adapter.traffic();
            case "abandon" -> {
                adapter.abandon(argument);
                throw new IllegalStateException("thrown");
            }
            case "throw" -> throw new IllegalStateException("thrown");
            case "cancel" -> throw new InterruptedException();
            case "read" -> {
                return "ok " + adapter.read();
            }
            case "unlock", "try", "nest" -> {
                try {
                    switch (verb) {
                        case "try" -> adapter.execute(argument);
                        case "nest" -> adapter.transact(this::runBody);
                        default -> guard.close();
                    }
                } catch (SQLException | RuntimeException e) {
                    System.err.println("ignored: " + e);
                }
            }
            default -> throw new IllegalArgumentException(line);
        }
        return "ok";
    }

    private static void createTable(Connection db, String schema) throws SQLException {
        if (schema.isEmpty()) {
            Fence.createTable(db);
        } else {
            Fence.createTable(db, schema);
        }
    }

    private void runBody() {
        OUTPUT.println("ok");
        for (String line = INPUT.nextLine(); !line.equals("end"); line = INPUT.nextLine()) {
            try {
                OUTPUT.println(handleCommand(line));
            } catch (SQLException | InterruptedException e) {
                throw new IllegalStateException(e);
            }
        }
    }

    private static String kind(Exception e) {
        if (e instanceof FenceException || e instanceof IllegalTransactionStateException) {
            return e.getMessage().contains("this lock is valid") ? "regressed" : "unsafe";
        }
        return e instanceof LockLostException ? "lost" : "other";
    }
}
