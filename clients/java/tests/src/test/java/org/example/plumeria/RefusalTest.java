package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;
import org.example.plumeria.wire.Refusal;
import org.junit.jupiter.api.Test;

class RefusalTest {
    @Test
    void eachRefusalHasItsSpecifiedClass() throws Exception {
        List<String> examples = Files.readAllLines(Path.of("../../../spec/errors.txt")).stream()
                .filter(line -> !line.isEmpty() && !line.startsWith("#"))
                .toList();
        assertFalse(examples.isEmpty());
        for (String line : examples) {
            String[] words = line.split(" ", 3);
            String kind = words[1].replaceAll("\\B(?=[A-Z])", "_").toUpperCase(Locale.ROOT);
            RefusedException error = RefusedException.of("a", new Refusal(Refusal.Kind.valueOf(kind), words[2]));
            assertEquals(words[0].equals("limit"), error instanceof LimitException, line);
        }
    }
}
