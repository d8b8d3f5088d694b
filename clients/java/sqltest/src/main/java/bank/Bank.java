package bank;

import jakarta.persistence.EntityManager;
import java.util.Objects;
import org.example.plumeria.LockLostException;
import org.example.plumeria.Plumeria;
import org.example.plumeria.spring.FencedTransactions;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.RecoverableDataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.TransactionTimedOutException;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** The application for tests/fencing/test_applications.py. It keeps Spring's defaults, such as open-in-view. */
@SpringBootApplication
@RestController
class Bank {
    private final Plumeria client;
    private final FencedTransactions fenced;
    private final EntityManager entities;
    private final JdbcTemplate jdbc;
    private final TransactionTemplate plain;

    Bank(
            Plumeria client,
            FencedTransactions fenced,
            EntityManager entities,
            JdbcTemplate jdbc,
            TransactionTemplate plain) {
        this.plain = plain;
        this.client = client;
        this.fenced = fenced;
        this.entities = entities;
        this.jdbc = jdbc;
    }

    public static void main(String[] arguments) {
        new SpringApplicationBuilder(Bank.class)
                .properties(
                        "server.address=127.0.0.1",
                        "server.port=${PORT}",
                        "plumeria.fail-fast=false",
                        "plumeria.lease=" + Math.round(Double.parseDouble(System.getenv("LEASE_SECONDS")) * 1000)
                                + "ms",
                        "spring.datasource.url=" + Driver.url("mariadb"))
                .run(arguments);
    }

    @PostMapping("/deposits/{id}")
    void deposit(@PathVariable int id) throws InterruptedException {
        // The persistence context caches this entity, which is stale by the time the lock is acquired.
        Objects.requireNonNull(entities.find(Account.class, 7));
        try (var guard = client.acquire("accounts/7")) {
            long balance = fenced.call(guard, () -> entities.find(Account.class, 7).balance);
            fenced.run(guard, () -> {
                if (jdbc.update("INSERT INTO deposits VALUES (?) ON CONFLICT DO NOTHING", id) == 1) {
                    entities.find(Account.class, 7).balance = balance + 1;
                }
            });
        }
    }

    @PostMapping("/accounts/{id}/increment")
    void increment(@PathVariable int id) throws InterruptedException {
        client.request("accounts/" + id).use(guard -> {
            fenced.run(guard, () -> entities.find(Account.class, id).balance += 1);
        });
    }

    /** Merges a new entity and a managed one. */
    @PostMapping("/accounts/{id}")
    void open(@PathVariable int id) throws InterruptedException {
        Account account = new Account();
        account.id = id;
        try (var guard = client.acquire("accounts/" + id)) {
            fenced.run(guard, () -> entities.merge(entities.merge(account)));
        }
    }

    /** Loses the connection, and optionally the lock, then retries and returns the first error. */
    @PostMapping("/retries/{losesLock}")
    String retry(@PathVariable boolean losesLock) throws InterruptedException {
        var guard = client.acquire("accounts/7");
        try {
            fenced.run(guard, () -> {
                entities.find(Account.class, 7).balance += 1000;
                if (losesLock) {
                    guard.close();
                }
                jdbc.execute("SELECT pg_terminate_backend(pg_backend_pid())");
            });
            return "committed";
        } catch (LockLostException | RecoverableDataAccessException e) {
            guard.close();
            increment(7);
            return e.getClass().getSimpleName();
        }
    }

    /** Loads an entity before a series of fenced transactions, and changes and saves it between them. */
    @PostMapping("/progress")
    void progress() throws InterruptedException {
        try (var guard = client.acquire("accounts/7")) {
            Account progress = entities.find(Account.class, 8);
            for (int step = 0; step < 3; step++) {
                fenced.run(guard, () -> entities.find(Account.class, 7).balance += 1);
                progress.balance += 1;
                plain.executeWithoutResult(status -> entities.merge(progress));
            }
        }
    }

    /** Runs two fenced transactions after another transaction commits, as a transactional event listener would. */
    @PostMapping("/listener")
    void listen() throws InterruptedException {
        try (var guard = client.acquire("accounts/7")) {
            Runnable increment = () -> fenced.run(guard, () -> entities.find(Account.class, 7).balance += 1);
            plain.executeWithoutResult(status ->
                    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                        @Override
                        public void afterCompletion(int outcome) {
                            increment.run();
                            increment.run();
                        }
                    }));
        }
    }

    /** Waits for the fence row, which the test has locked. */
    @PostMapping("/timeout")
    String timeout() throws InterruptedException {
        var definition = new DefaultTransactionDefinition();
        definition.setTimeout(1);
        try (var guard = client.acquire("accounts/7")) {
            new FencedTransactions(plain.getTransactionManager(), definition).run(guard, () -> {});
            return "committed";
        } catch (DataAccessException | TransactionTimedOutException e) {
            return "timed out";
        }
    }

    /** Fails as the JVM does if Hibernate has removed a method. */
    @PostMapping("/linkage")
    String linkage() throws InterruptedException {
        try (var guard = client.acquire("accounts/7")) {
            return fenced.call(guard, () -> {
                throw new NoSuchMethodError("org.hibernate.engine.spi.SessionImplementor.getPersistenceContext()");
            });
        } catch (LinkageError e) {
            return e.toString();
        }
    }

    /** Merges an entity loaded before the lock was acquired, or changes it before or inside a fenced transaction. */
    @PostMapping("/mistakes/{when}")
    String mistake(@PathVariable String when) throws InterruptedException {
        Account early = entities.find(Account.class, 7);
        early.balance += when.equals("before") ? 1 : 0;
        try (var guard = client.acquire("accounts/7")) {
            fenced.run(guard, () -> {
                if (when.equals("merge")) {
                    entities.merge(early);
                } else {
                    early.balance += 1;
                }
            });
            return "committed";
        } catch (IllegalTransactionStateException e) {
            return e.getMessage();
        }
    }
}
