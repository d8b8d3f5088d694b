package org.example.plumeria.bench;

import java.util.UUID;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryOneTime;
import org.example.plumeria.Guard;
import org.example.plumeria.Plumeria;
import org.openjdk.jmh.annotations.Benchmark;
import org.openjdk.jmh.annotations.BenchmarkMode;
import org.openjdk.jmh.annotations.Fork;
import org.openjdk.jmh.annotations.Level;
import org.openjdk.jmh.annotations.Measurement;
import org.openjdk.jmh.annotations.Mode;
import org.openjdk.jmh.annotations.OutputTimeUnit;
import org.openjdk.jmh.annotations.Scope;
import org.openjdk.jmh.annotations.Setup;
import org.openjdk.jmh.annotations.State;
import org.openjdk.jmh.annotations.TearDown;
import org.openjdk.jmh.annotations.Warmup;

/** The measurements of {@code compare.py}, which starts the servers. */
@Fork(1)
@Warmup(iterations = 7, time = 1)
@Measurement(iterations = 1, time = 1)
@BenchmarkMode(Mode.SampleTime)
@OutputTimeUnit(TimeUnit.MICROSECONDS)
@SuppressWarnings("NullAway.Init") // JMH calls the setup methods.
public class Locks {
    /** Names for the comparison with Curator. They repeat, so that Curator need not create their parent nodes. */
    private static final int REPEATED_NAMES = 16;

    /** A client of the cluster at {@code LOCK_ENDPOINTS}. It always caches, like that of {@code lockctl bench}. */
    @State(Scope.Thread)
    public static class Ours {
        final String prefix = "bench/" + ProcessHandle.current().pid() + "/";
        Plumeria client;
        long names;

        @Setup
        public void connect() throws InterruptedException {
            client = Plumeria.builder().cache(true).connect();
        }

        @TearDown
        public void close() {
            client.close();
        }
    }

    /** A client of the server at {@code ZOOKEEPER}. */
    @State(Scope.Thread)
    public static class Theirs {
        final String prefix = "/" + UUID.randomUUID() + "/";
        CuratorFramework client;
        long names;

        @Setup
        public void connect() throws InterruptedException {
            client = CuratorFrameworkFactory.builder()
                    .connectString(System.getenv("ZOOKEEPER"))
                    .ensembleTracker(false) // The client stays with the leader.
                    .retryPolicy(new RetryOneTime(100))
                    .build();
            client.start();
            if (!client.blockUntilConnected(30, TimeUnit.SECONDS)) {
                throw new IllegalStateException("ZooKeeper does not answer");
            }
        }

        @TearDown
        public void close() {
            client.close();
        }
    }

    /** Releases the lock outside the measurement. */
    @State(Scope.Thread)
    public static class Held {
        AutoCloseable guard;

        @TearDown(Level.Invocation)
        public void release() throws Exception {
            guard.close();
        }
    }

    /** The acquire and the release each read both clocks. */
    @Benchmark
    @BenchmarkMode(Mode.AverageTime)
    @Warmup(iterations = 2, time = 1)
    @Measurement(iterations = 5, time = 200, timeUnit = TimeUnit.MILLISECONDS)
    public Guard cached(Ours ours) throws InterruptedException {
        try (Guard guard = ours.client.acquire("bench/cached")) {
            return guard;
        }
    }

    /** As in {@code lockctl bench}, the lock stays in the cache. */
    @Benchmark
    public void newName(Ours ours) throws InterruptedException {
        ours.client.acquire(ours.prefix + ours.names++).close();
    }

    /** The acquire can wait for the previous release, which the members are still writing. */
    @Benchmark
    public void uncached(Ours ours, Held held) throws InterruptedException {
        String name = ours.prefix + ours.names++ % REPEATED_NAMES;
        held.guard = ours.client.request(name).cache(false).acquire();
    }

    @Benchmark
    public void curator(Theirs theirs, Held held) throws Exception {
        InterProcessMutex mutex = new InterProcessMutex(theirs.client, theirs.prefix + theirs.names++ % REPEATED_NAMES);
        mutex.acquire();
        held.guard = mutex::release;
    }
}
