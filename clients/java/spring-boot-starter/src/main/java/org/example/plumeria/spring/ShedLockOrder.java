package org.example.plumeria.spring;

import org.springframework.aop.support.AbstractPointcutAdvisor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.PriorityOrdered;

/**
 * Makes {@code @SchedulerLock} enclose {@code @Transactional}, so that a task commits before it releases its lock. By
 * default, both advisors have the lowest precedence, and the one that is enabled first encloses the other.
 *
 * <p>This is {@link PriorityOrdered} because Spring creates the advisors as early as the ordinary post-processors.
 */
final class ShedLockOrder implements BeanPostProcessor, PriorityOrdered {
    /** The class is not public. */
    private static final String ADVISOR = "net.javacrumbs.shedlock.spring.aop.MethodProxyScheduledLockAdvisor";

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof AbstractPointcutAdvisor advisor
                && advisor.getClass().getName().equals(ADVISOR)
                && advisor.getOrder() == LOWEST_PRECEDENCE) {
            advisor.setOrder(LOWEST_PRECEDENCE - 1);
        }
        return bean;
    }

    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE;
    }
}
