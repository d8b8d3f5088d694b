package org.example.plumeria.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.example.plumeria.Builder;
import org.example.plumeria.Plumeria;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;

/**
 * Real members on free ports of this host, for the tests of one class. Their data is removed at the end.
 *
 * <p>Register it as a static field with {@code RegisterExtension}, or name it in {@code ExtendWith}. Each parameter
 * of the type {@link Plumeria} gets a client of its own, which is closed after the test. The program {@code
 * lock-server} must be in {@code PATH}, or the system property {@code plumeria.server} must name it.
 */
public final class PlumeriaCluster implements BeforeAllCallback, AfterAllCallback, ParameterResolver {
    private static final ExtensionContext.Namespace CLIENTS = ExtensionContext.Namespace.create(PlumeriaCluster.class);

    private record Running(Process process, BufferedReader answers, String endpoints) {}

    private final int members;
    private volatile boolean isStrict;
    private @Nullable Running running;
    /** Number of test classes that use the cluster. A nested class adds one. */
    private int depth;

    /** Describes a cluster of one member. */
    public PlumeriaCluster() {
        this(1);
    }

    /**
     * Describes a cluster. It starts at its first use.
     *
     * @param members from 1 to 9
     */
    public PlumeriaCluster(int members) {
        this.members = members;
    }

    /** {@return the addresses of the members, separated by commas} */
    public String endpoints() {
        return running().endpoints();
    }

    /** {@return a builder for a client of this cluster} */
    public Builder builder() {
        return Plumeria.builder().endpoints(endpoints());
    }

    /**
     * Makes the clients of test parameters {@linkplain Builder#strict strict}.
     *
     * @return this extension
     */
    public PlumeriaCluster strict() {
        isStrict = true;
        return this;
    }

    /**
     * Kills a member.
     *
     * @param member its number, from 1
     */
    public void stopMember(int member) {
        control("stop " + member);
    }

    /**
     * Starts a stopped member on its data.
     *
     * @param member its number, from 1
     */
    public void startMember(int member) {
        control("start " + member);
    }

    /**
     * Makes a client lose its locks, as if its lease had ended. See {@link Plumeria#loseLocks}.
     *
     * @param client a client of this cluster
     */
    public void loseLocks(Plumeria client) {
        client.loseLocks();
    }

    @Override
    public synchronized void beforeAll(ExtensionContext context) {
        running();
        depth++;
    }

    @Override
    public synchronized void afterAll(ExtensionContext context) throws IOException, InterruptedException {
        if (--depth <= 0 && running != null) {
            // The members end with this input, also if the JVM dies.
            running.process().getOutputStream().close();
            running.process().waitFor();
            running = null;
        }
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Plumeria.class;
    }

    @Override
    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
        Plumeria client = builder().strict(isStrict).build();
        // A test may leave guards open, or the cluster stopped.
        AutoCloseable end = () -> {
            client.loseLocks();
            client.close();
        };
        context.getStore(CLIENTS).put(client, end);
        return client;
    }

    private synchronized void control(String command) {
        Running cluster = running();
        try {
            cluster.process().getOutputStream().write((command + "\n").getBytes(UTF_8));
            cluster.process().getOutputStream().flush();
            String answer = cluster.answers().readLine();
            if (!"ok".equals(answer)) {
                throw new IllegalStateException("the cluster answered '" + command + "' with: " + answer);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private synchronized Running running() {
        if (running == null) {
            String program = System.getProperty("plumeria.server", "lock-server");
            try {
                running = start(program);
            } catch (IOException e) {
                throw new UncheckedIOException(
                        "'" + program + "' did not start a cluster; install it, or set the property plumeria.server: "
                                + e.getMessage(),
                        e);
            }
        }
        return running;
    }

    private Running start(String program) throws IOException {
        Path errors = Files.createTempFile("plumeria", ".log");
        try {
            ProcessBuilder command = new ProcessBuilder(
                    program, "dev", "--base-port=0", "--replicas=" + members, "--control", "--restart");
            Process process = command.redirectError(errors.toFile()).start();
            BufferedReader answers = process.inputReader(UTF_8);
            String endpoints = answers.readLine();
            if (endpoints == null) {
                throw new IOException(Files.readString(errors));
            }
            return new Running(process, answers, endpoints);
        } finally {
            Files.delete(errors);
        }
    }
}
