package org.example.plumeria.driver;

import java.util.List;
import java.util.Locale;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import org.example.plumeria.Listener;

/**
 * The listener enabled by the {@code listener} key. A faulty one throws on its first event, and blocks after its
 * second.
 */
final class Recorder implements Listener {
    private final List<String> words = new CopyOnWriteArrayList<>(List.of("events"));
    private volatile boolean isFaulty;
    private volatile boolean hasThrown;

    Recorder inMode(String mode) {
        if (!List.of("record", "faulty").contains(mode)) {
            throw new IllegalArgumentException("unknown listener " + mode);
        }
        isFaulty = mode.equals("faulty");
        return this;
    }

    String answer() {
        return String.join(" ", words);
    }

    @Override
    public void onUse(Listener.Use use) {
        add(word(use.kind()) + ":" + use.name() + ":" + word(use.outcome()) + ":"
                + use.waited().toMillis() + ":" + use.held().toMillis());
    }

    @Override
    public void onChange(Change change) {
        add("state:" + word(change));
    }

    private void add(String word) {
        if (isFaulty && !hasThrown) {
            hasThrown = true;
            throw new IllegalStateException("the faulty listener fails");
        }
        words.add(word);
        if (isFaulty) {
            new Semaphore(0).acquireUninterruptibly();
        }
    }

    private static String word(Enum<?> value) {
        return value.name().toLowerCase(Locale.ROOT);
    }
}
