package checks;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.example.plumeria.Fence;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** The application under test. */
@SpringBootApplication
@EnableTransactionManagement // Comes first, so without the starter, transactions would enclose ShedLock's locks.
@EnableSchedulerLock(defaultLockAtMostFor = "1h")
class Bank {
    @Entity
    static class Account {
        @Id
        int id;

        int balance;
    }

    @Component
    static class Service {
        Service(DataSource source) throws SQLException {
            try (Connection db = source.getConnection()) {
                Fence.createTable(db);
            }
        }

        @Transactional
        public void inTransaction(Runnable work) {
            work.run();
        }

        @SchedulerLock(name = "task")
        @Transactional
        public void asTask(Runnable work) {
            work.run();
        }

        @Transactional(readOnly = true)
        public void inReadOnlyTransaction(Runnable work) {
            work.run();
        }
    }
}
