package org.example.plumeria.bench;

import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryOneTime;
import org.apache.curator.test.TestingCluster;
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

/** One thread. As in {@code lockctl bench}, the time of a new name is that of its acquire, without the release. */
@Fork(1)
@Warmup(iterations = 4, time = 2)
@Measurement(iterations = 3, time = 1)
@BenchmarkMode(Mode.SampleTime)
@OutputTimeUnit(TimeUnit.MICROSECONDS)
@SuppressWarnings("NullAway.Init") // JMH calls the setup methods.
public class Locks {
    /** A client of the cluster at {@code LOCK_ENDPOINTS}. */
    @State(Scope.Thread)
    public static class Ours {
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

    /** Releases the guard outside the measurement. */
    @State(Scope.Thread)
    public static class Held {
        AutoCloseable guard;

        @TearDown(Level.Invocation)
        public void release() throws Exception {
            guard.close();
        }
    }

    /** Three servers of ZooKeeper in this JVM, which flush each write. */
    @State(Scope.Thread)
    public static class Theirs {
        TestingCluster cluster;
        CuratorFramework client;
        long names;

        @Setup
        public void connect() throws Exception {
            cluster = new TestingCluster(3);
            cluster.start();
            client = CuratorFrameworkFactory.newClient(cluster.getConnectString(), new RetryOneTime(100));
            client.start();
            client.blockUntilConnected();
        }

        @TearDown
        public void close() throws Exception {
            client.close();
            cluster.close();
        }
    }

    @Benchmark
    @BenchmarkMode(Mode.AverageTime)
    public Guard cached(Ours ours) throws InterruptedException {
        try (Guard guard = ours.client.acquire("bench/cached")) {
            return guard;
        }
    }

    @Benchmark
    public void newName(Ours ours, Held held) throws InterruptedException {
        held.guard = ours.client.request("bench/" + ours.names++).cache(false).acquire();
    }

    /** The names repeat, so that Curator need not create their folders. */
    @Benchmark
    public void curator(Theirs theirs, Held held) throws Exception {
        InterProcessMutex mutex = new InterProcessMutex(theirs.client, "/bench/" + theirs.names++ % 16);
        mutex.acquire();
        held.guard = mutex::release;
    }
}
