package org.example.plumeria.spring;

import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;

/** Provides {@link FencedTransactions} for the application's transaction manager. */
@AutoConfiguration
@ConditionalOnClass(JdbcTemplate.class)
public final class FenceAutoConfiguration {
    FenceAutoConfiguration() {}

    /**
     * The bean is lazy, so that an application that does not use it can start regardless of its transaction managers.
     */
    @Bean
    @Lazy
    @ConditionalOnMissingBean
    FencedTransactions plumeriaFencedTransactions(PlatformTransactionManager manager) {
        return new FencedTransactions(manager);
    }
}
