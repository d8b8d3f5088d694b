package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.platform.launcher.LauncherSession;
import org.junit.platform.launcher.LauncherSessionListener;

/** The binaries and the manual of the checkout. JUnit loads this class before any test, which builds the binaries. */
public final class Checkout implements LauncherSessionListener {
    private static final Path PROGRAMS = Path.of(runScript("programs").strip());
    static final String LOCK_SERVER = PROGRAMS.resolve("lock-server").toString();
    static final String LOCKCTL = PROGRAMS.resolve("lockctl").toString();

    @Override
    public void launcherSessionOpened(LauncherSession session) {
        System.setProperty("plumeria.server", LOCK_SERVER);
    }

    /** Returns the samples of a page, given by its path in the checkout. There is at least one. */
    static List<String> samples(String page, String language) {
        return List.of(runScript("samples", page, language).split("\f"));
    }

    private static String runScript(String name, String... arguments) {
        List<String> command = new ArrayList<>(List.of("../../../tests/scripts/" + name));
        command.addAll(List.of(arguments));
        try {
            Process script = new ProcessBuilder(command)
                    .redirectError(ProcessBuilder.Redirect.INHERIT)
                    .start();
            String output = new String(script.getInputStream().readAllBytes(), UTF_8);
            if (script.waitFor() != 0) {
                throw new IllegalStateException(command + " has failed");
            }
            return output;
        } catch (IOException | InterruptedException e) {
            throw new IllegalStateException(command + " cannot run", e);
        }
    }
}
