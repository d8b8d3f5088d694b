package bank;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.example.plumeria.Fence;
import org.example.plumeria.Hold;
import org.example.plumeria.spring.FencedTransactions;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Uses a transaction manager. With JPA, one persistence context lasts for a whole scenario, as with open-in-view. */
final class SpringAdapter implements Driver.Adapter {
    private final HikariDataSource pool = new HikariDataSource();
    private final JdbcTemplate jdbc = new JdbcTemplate(pool);
    private final PlatformTransactionManager manager;
    private EntityManagerFactory factory;
    private EntityManager entities;
    private TransactionStatus enclosing;

    SpringAdapter(String url, boolean usesJpa) {
        ((Logger) LoggerFactory.getLogger(Logger.ROOT_LOGGER_NAME)).setLevel(Level.ERROR);
        pool.setJdbcUrl(url);
        // Stop the pool from opening connections in the background, because their round trips would count as steps.
        pool.setMinimumIdle(0);
        pool.setMaximumPoolSize(1);
        if (usesJpa) {
            var builder = new LocalContainerEntityManagerFactoryBean();
            builder.setDataSource(pool);
            builder.setPackagesToScan("bank");
            builder.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            builder.afterPropertiesSet();
            factory = builder.getObject();
        }
        manager = usesJpa ? new JpaTransactionManager(factory) : new JdbcTransactionManager(pool);
    }

    @Override
    public void reset() throws SQLException {
        if (factory != null) {
            TransactionSynchronizationManager.unbindResourceIfPossible(factory);
            EntityManagerFactoryUtils.closeEntityManager(entities);
            entities = factory.createEntityManager();
            TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(entities));
        }
        if (pool.getMaximumPoolSize() > 1) {
            pool.setMaximumPoolSize(1);
            pool.getHikariPoolMXBean().softEvictConnections();
        }
        try (Connection connection = pool.getConnection()) {
            if (!connection.isValid(0)) {
                pool.evictConnection(connection);
            }
        }
    }

    @Override
    public void enclose() {
        enclosing = manager.getTransaction(null);
    }

    @Override
    public void finish(boolean commits) throws SQLException {
        if (enclosing == null && commits) {
            DataSourceUtils.getConnection(pool).commit();
        } else if (enclosing == null) {
            DataSourceUtils.getConnection(pool).rollback();
        } else if (commits) {
            manager.commit(enclosing);
        } else {
            manager.rollback(enclosing);
        }
        enclosing = null;
    }

    @Override
    public void fenced(Hold hold, int level, Runnable work) {
        var definition = new DefaultTransactionDefinition();
        definition.setIsolationLevel(level);
        new FencedTransactions(manager, definition).run(hold, work);
    }

    @Override
    public void withConnection(Fence.Action<SQLException> action) throws SQLException {
        try (Connection connection = pool.getConnection()) {
            action.run(connection);
        }
    }

    @Override
    public void transact(Runnable work) {
        var nested = new DefaultTransactionDefinition(DefaultTransactionDefinition.PROPAGATION_NESTED);
        new TransactionTemplate(manager, nested).executeWithoutResult(status -> work.run());
    }

    @Override
    public Connection connection() {
        return DataSourceUtils.getConnection(pool);
    }

    @Override
    public void execute(String sql) {
        jdbc.execute(sql);
    }

    @Override
    public void traffic() {
        pool.setMaximumPoolSize(10);
        Stream.generate(() -> CompletableFuture.runAsync(() -> execute("SELECT 1"), task -> new Thread(task).start()))
                .limit(10)
                .toList()
                .forEach(user -> user.exceptionally(failure -> null).join());
    }

    @Override
    public long read() {
        return factory == null
                ? jdbc.queryForObject("SELECT balance FROM accounts WHERE id = 7", Long.class)
                : entities.find(Account.class, 7).balance;
    }

    @Override
    public void write(long balance) throws SQLException {
        if (factory == null) {
            Driver.Adapter.super.write(balance);
        } else {
            entities.find(Account.class, 7).balance = balance;
        }
    }
}
