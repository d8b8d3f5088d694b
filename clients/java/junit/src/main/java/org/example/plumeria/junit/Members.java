package org.example.plumeria.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** A {@code lock-server dev} process. It exits when its input is closed, which also happens if the JVM dies. */
final class Members {
    /** The binary extracted from the class path, which is kept until the JVM exits. */
    private static @Nullable Path unpackedBinary;

    final int count;
    final String endpoints;
    private final Process process;
    private final BufferedReader answers;
    private final Set<Integer> stopped = new HashSet<>();

    private Members(int count, Process process, BufferedReader answers, String endpoints) {
        this.count = count;
        this.process = process;
        this.answers = answers;
        this.endpoints = endpoints;
    }

    static Members launch(int count) {
        String program = System.getProperty("plumeria.server");
        try {
            program = program != null ? program : defaultBinary();
            Path errors = Files.createTempFile("plumeria", ".log");
            try {
                ProcessBuilder command = new ProcessBuilder(
                        program, "dev", "--base-port=0", "--replicas=" + count, "--control", "--restart");
                Process process = command.redirectError(errors.toFile()).start();
                BufferedReader answers = process.inputReader(UTF_8);
                String endpoints = answers.readLine();
                if (endpoints == null) {
                    throw new IOException(Files.readString(errors));
                }
                return new Members(count, process, answers, endpoints);
            } finally {
                Files.delete(errors);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(
                    "'" + (program != null ? program : "lock-server")
                            + "' did not start a cluster; install it, add the test dependency plumeria-server on Linux, or set the property plumeria.server: "
                            + e.getMessage(),
                    e);
        }
    }

    /** contrib/server-packages puts the binaries into the artifact. */
    private static synchronized String defaultBinary() throws IOException {
        if (unpackedBinary == null) {
            String platform = System.getProperty("os.name") + "-"
                    + System.getProperty("os.arch").replace("amd64", "x86_64");
            try (InputStream packed =
                    Members.class.getResourceAsStream("/plumeria-server/" + platform + "/lock-server")) {
                if (packed == null) {
                    return "lock-server";
                }
                Path directory = Files.createTempDirectory("plumeria");
                Path program = directory.resolve("lock-server");
                directory.toFile().deleteOnExit();
                program.toFile().deleteOnExit();
                Files.copy(packed, program);
                unpackedBinary = Files.setPosixFilePermissions(program, PosixFilePermissions.fromString("rwx------"));
            }
        }
        return unpackedBinary.toString();
    }

    synchronized void stop(int member) {
        control("stop " + member);
        stopped.add(member);
    }

    synchronized void start(int member) {
        control("start " + member);
        stopped.remove(member);
    }

    synchronized void startStopped() {
        List.copyOf(stopped).forEach(this::start);
    }

    void endLater() {
        try {
            process.getOutputStream().close();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    void end() throws InterruptedException {
        endLater();
        process.waitFor();
    }

    private void control(String command) {
        try {
            process.getOutputStream().write((command + "\n").getBytes(UTF_8));
            process.getOutputStream().flush();
            String answer = answers.readLine();
            if (!"ok".equals(answer)) {
                String cause = answer == null ? "the cluster has exited" : answer.replaceFirst("^error ", "");
                throw new IllegalStateException("the test cluster cannot run '" + command + "': " + cause);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
