package org.example.plumeria;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.stream.Stream;

/**
 * Keeps spare connections out of the second half of the process's file descriptors, which is left to the application
 * and to searches.
 *
 * <p>It reads Linux's /proc, so other systems have no budget. The JDK reports the same numbers only through the module
 * jdk.management, which is slow to start and may be missing from a jlink image.
 */
final class Descriptors {
    /** All clients share one count, so that they cannot all take the same free descriptor. */
    static final Descriptors OF_PROCESS = new Descriptors("/proc/self");

    /** A count stays valid for this multiple of the time that it took, because it reads an entry for each open file. */
    private static final long VALID_FACTOR = 1000;
    /** A count can also be slow because the JVM is new or has paused, so its validity has a limit. */
    private static final long VALID_MAX = 10 * Clerk.SECOND;
    /** More descriptors than a process can have. */
    private static final long UNLIMITED = Integer.MAX_VALUE;

    private static final String LIMIT_LABEL = "Max open files";

    private final String processDirectory;
    /** Number of descriptors that are left in the first half. It is negative if the process uses more. */
    private long room;
    /** Monotonic time at which {@link #room} must be counted again. */
    private long expires = Long.MIN_VALUE;

    Descriptors(String processDirectory) {
        this.processDirectory = processDirectory;
    }

    /** Returns whether a spare connection may be opened, and counts it. */
    synchronized boolean take() {
        refresh();
        if (room <= 0) {
            return false;
        }
        room--;
        return true;
    }

    /** Returns whether a spare connection must be closed, and counts it as closed. */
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
        if (began >= expires) {
            room = countRoom();
            expires = began + Math.min(VALID_FACTOR * (Clerk.mono() - began), VALID_MAX);
        }
    }

    private long countRoom() {
        try (Stream<Path> open = Files.list(Path.of(processDirectory, "fd"))) {
            return readLimit() / 2 - open.count();
        } catch (NoSuchFileException | AccessDeniedException | NumberFormatException e) {
            // Nothing shows that the process is short of descriptors.
            return UNLIMITED;
        } catch (IOException | UncheckedIOException e) {
            // No descriptor is left for the count itself. The JDK has no type for this error, and translates its text.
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
