package org.example.plumeria;

import java.lang.reflect.Method;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;

/** Keeps clients that are injected as test parameters from mistaking a slow host for an outage. */
final class LongTimeouts implements InvocationInterceptor {
    @Override
    public void interceptTestMethod(
            Invocation<Void> test, ReflectiveInvocationContext<Method> call, ExtensionContext context)
            throws Throwable {
        for (Object argument : call.getArguments()) {
            if (argument instanceof Plumeria client) {
                client.clerk.step(() -> client.clerk.pace.extraTimeout = Support.DEADLINE.toNanos());
            }
        }
        test.proceed();
    }
}
