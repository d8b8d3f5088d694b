package org.example.plumeria.bench;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import org.example.plumeria.Plumeria;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.MasterSlaveServersConfig;

/** The Java benchmark worker. See bench/compare/workers.py for its arguments and output. */
public final class Worker {
    private static final String PREFIX = "bench/" + ProcessHandle.current().pid() + "-";
    private static final AtomicLong NAMES = new AtomicLong();

    /** Acquires and releases a lock. */
    private interface Use {
        void run(String name) throws InterruptedException;
    }

    private Worker() {}

    /** Runs until the end of the input. */
    public static void main(String[] arguments) {
        try {
            String[] endpoints = arguments[1].split(",", -1);
            if (arguments[3].equals("features")) {
                new Features(endpoints).serve();
            } else {
                Use use = arguments[0].equals("plumeria") ? onPlumeria(endpoints) : onValkey(endpoints);
                serve(use, Integer.parseInt(arguments[2]), arguments[3].equals("cached"));
            }
            System.exit(0);
        } catch (Exception error) {
            // Other threads would keep the process alive.
            System.err.println(error);
            System.exit(1);
        }
    }

    private static void serve(Use use, int tasks, boolean isCached) throws Exception {
        ExecutorService threads = Executors.newFixedThreadPool(tasks);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            long end = Long.parseLong(line);
            List<Callable<Long>> work = Collections.nCopies(tasks, () -> count(use, isCached, end));
            long steps = 0;
            for (Future<Long> counted : threads.invokeAll(work)) {
                steps += counted.get();
            }
            System.out.println(steps);
        }
    }

    private static long count(Use use, boolean isCached, long endMs) throws InterruptedException {
        for (long steps = 0; ; steps++) {
            if (isCached) {
                for (int uses = 0; uses < 1000; uses++) {
                    use.run("bench/same");
                }
            } else {
                use.run(PREFIX + NAMES.incrementAndGet());
            }
            if (System.currentTimeMillis() >= endMs) {
                return steps;
            }
        }
    }

    private static Use onPlumeria(String[] endpoints) throws InterruptedException {
        Plumeria client = Plumeria.builder().endpoints(endpoints).connect();
        return name -> client.acquire(name).close();
    }

    /** If Redisson knows about replicas, it waits for them itself. */
    @SuppressWarnings("LockNotBeforeTry") // Nothing runs under the lock.
    private static Use onValkey(String[] endpoints) {
        Config config = new Config();
        if (endpoints.length == 1) {
            config.useSingleServer().setAddress("redis://" + endpoints[0]);
        } else {
            MasterSlaveServersConfig servers = config.useMasterSlaveServers();
            servers.setMasterAddress("redis://" + endpoints[0]);
            for (int replica = 1; replica < endpoints.length; replica++) {
                servers.addSlaveAddress("redis://" + endpoints[replica]);
            }
        }
        RedissonClient client = Redisson.create(config);
        return name -> {
            RLock lock = client.getLock(name);
            lock.lock();
            lock.unlock();
        };
    }
}
