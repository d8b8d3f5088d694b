import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Scanner;
import org.example.plumeria.Fence;
import org.example.plumeria.Guard;
import org.example.plumeria.LockLostException;
import org.example.plumeria.Plumeria;

/** The Java version of the import job. */
final class Job {
    public static void main(String[] arguments) throws Exception {
        String name = arguments[0];
        Duration lease = Duration.ofMillis(Long.parseLong(arguments[1]));
        Duration grace = Duration.ofMillis(Long.parseLong(arguments[2]));
        URI url = URI.create(System.getenv("DATABASE_URL"));
        String address = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath();
        Connection db = DriverManager.getConnection(address + "?sslmode=disable&user=" + url.getUserInfo());

        System.out.println("calling");
        try (Plumeria client = Plumeria.builder().lease(lease).build()) {
            client.job(name, Duration.ofDays(366), Duration.ZERO)
                    .retryAfterFailure()
                    .outageGrace(grace)
                    .runOnce(guard -> load(db, guard, name));
        } catch (LockLostException e) {
            System.out.println(e);
            System.exit(76);
        }
    }

    private static void load(Connection db, Guard guard, String name) throws SQLException, InterruptedException {
        for (Scanner parts = new Scanner(System.in); parts.hasNextLine(); ) {
            String part = parts.nextLine();
            Fence.run(db, guard, connection -> {
                try (var insert = connection.prepareStatement("INSERT INTO parts VALUES (?, ?, ?)")) {
                    insert.setString(1, name);
                    insert.setString(2, part);
                    insert.setLong(3, guard.token());
                    insert.execute();
                }
            });
        }
    }
}
