package org.example.plumeria;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.stream.Stream;

/**
 * Opens spare connections only within the first half of the process's file descriptor limit, leaving the rest to the
 * application and to searches.
 *
 * <p>This relies on Linux's /proc, so no budget is enforced on other systems. The JDK only exposes the same numbers
 * through the jdk.management module, which is slow to start and may be missing from a jlink image.
 */
final class Descriptors {
    /** All clients share one count, so that they cannot all take the same free descriptor. */
    static final Descriptors OF_PROCESS = new Descriptors("/proc/self");

    /** Counting reads an entry for each open file, so the result is reused for this multiple of the time it took. */
    private static final long COUNT_CACHE_FACTOR = 1000;
    /** Counting can also be slow because the JVM has just started or was paused, so the reuse time is capped. */
    private static final long COUNT_CACHE_MAX = 10 * Clerk.SECOND;
    /** More descriptors than a process can have. */
    private static final long UNLIMITED = Integer.MAX_VALUE;

    private static final String LIMIT_LABEL = "Max open files";

    private final String processDirectory;
    /** Number of descriptors left in the first half. Negative if the process uses more than half. */
    private long room;
    /** Monotonic time at which {@link #room} must be recounted. */
    private long recountAt = Long.MIN_VALUE;

    Descriptors(String processDirectory) {
        this.processDirectory = processDirectory;
    }

    /** Returns whether a spare connection may be opened, and if so counts it as open. */
    synchronized boolean take() {
        refresh();
        if (room <= 0) {
            return false;
        }
        room--;
        return true;
    }

    /** Returns whether a spare connection must be closed, and if so counts it as closed. */
    synchronized boolean giveBack() {
        refresh();
        if (room >= 0) {
            return false;
        }
        room++;
        return true;
    }

    private void refresh() {
        long began = Clerk.mono();
        if (began >= recountAt) {
            room = countAvailable();
            recountAt = began + Math.min(COUNT_CACHE_FACTOR * (Clerk.mono() - began), COUNT_CACHE_MAX);
        }
    }

    private long countAvailable() {
        try (Stream<Path> open = Files.list(Path.of(processDirectory, "fd"))) {
            return readLimit() / 2 - open.count();
        } catch (NoSuchFileException | AccessDeniedException | NumberFormatException e) {
            // There is no sign that the process is short of descriptors.
            return UNLIMITED;
        } catch (IOException | UncheckedIOException e) {
            // There is no descriptor left even for counting. The JDK has no exception type for this, and the message is
            // localized.
            return -UNLIMITED;
        }
    }

    /** The soft limit is the first column after the label. */
    private long readLimit() throws IOException {
        for (String line : Files.readAllLines(Path.of(processDirectory, "limits"))) {
            if (line.startsWith(LIMIT_LABEL)) {
                String columns = line.substring(LIMIT_LABEL.length()).strip();
                return Long.parseLong(columns.split(" ", -1)[0]);
            }
        }
        return UNLIMITED;
    }
}
