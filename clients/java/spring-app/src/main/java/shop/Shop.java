package shop;

import java.time.Instant;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.health.actuate.endpoint.HealthEndpoint;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.integration.leader.event.OnGrantedEvent;
import org.springframework.integration.leader.event.OnRevokedEvent;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;

/** Takes part in an election, and runs a job every five seconds. It prints a line for each event. */
@SpringBootApplication
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "1h")
public class Shop {
    public static void main(String[] arguments) {
        var context = SpringApplication.run(Shop.class, arguments);
        System.out.println("event health "
                + context.getBean(HealthEndpoint.class)
                        .healthForPath("plumeria")
                        .getStatus());
        System.out.println("event started");
    }

    @Bean
    LockRegistryLeaderInitiator election(LockRegistry<?> locks) {
        return new LockRegistryLeaderInitiator(locks);
    }

    @EventListener(OnGrantedEvent.class)
    void onGranted() {
        System.out.println("event granted");
    }

    @EventListener(OnRevokedEvent.class)
    void onRevoked() {
        System.out.println("event revoked");
    }

    @Component
    public static class Reports {
        @Scheduled(cron = "*/5 * * * * *")
        @SchedulerLock(name = "report", lockAtLeastFor = "4s")
        public void report() {
            System.out.println("event report " + Instant.now().getEpochSecond() / 5);
        }
    }
}
