package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_16LE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URLDecoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPairGenerator;
import java.util.Base64;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests the samples in spec/pem.txt. Each character in these strings stands for one byte. */
class PemFilesTest {
    private static final Path SPEC = Path.of("../../../spec/pem.txt");

    @TempDir
    Path dir;

    static Stream<String> rows() throws IOException {
        return Files.readAllLines(SPEC).stream().filter(line -> line.matches("(certificate|key) \\| .*"));
    }

    private static String edited(String text, String from, String to) {
        if (to.equals("UTF-16")) {
            return new String(("\ufeff" + text).getBytes(UTF_16LE), ISO_8859_1);
        }
        String edited = text.replace(unescaped(from), to.equals("nothing") ? "" : unescaped(to));
        assertNotEquals(text, edited);
        return edited;
    }

    private static String unescaped(String field) {
        return URLDecoder.decode(field.replace("+", "%2B"), ISO_8859_1);
    }

    private Path written(String name, String text) throws IOException {
        return Files.writeString(dir.resolve(name), text, ISO_8859_1);
    }

    private PemFiles read(String certificate, String key, String authority) throws IOException {
        return new PemFiles(written("crt", certificate), written("key", key), written("ca", authority));
    }

    private void assertVerdict(String expected, String certificate, String key, String authority) throws IOException {
        if (expected.equals("valid")) {
            read(certificate, key, authority);
            return;
        }
        String message = assertThrows(IllegalArgumentException.class, () -> read(certificate, key, authority))
                .getMessage();
        assertTrue(message.contains(expected), message);
    }

    @ParameterizedTest
    @MethodSource("rows")
    void filesAreAcceptedAndRejectedAsSpecified(String row) throws Exception {
        String[] paragraphs = Files.readString(SPEC).split("\n\n", -1);
        String certificate = paragraphs[paragraphs.length - 2] + "\n";
        String key = paragraphs[paragraphs.length - 1];
        String[] fields = row.split(" \\| ", -1);
        String expected = fields[1];
        if (fields[0].equals("key")) {
            assertVerdict(expected, certificate, edited(key, fields[2], fields[3]), certificate);
            return;
        }
        String edited = edited(certificate, fields[2], fields[3]);
        for (String file : List.of(certificate + edited, edited + certificate)) {
            assertVerdict(expected, file, key, certificate);
            assertVerdict(expected, certificate, key, file);
            if (expected.equals("valid")) {
                assertEquals(2, PemFiles.certificates(new PemFiles.Part(written("both", file), null)).length);
            }
        }
    }

    private static boolean readsRsaKey(int bits) throws Exception {
        KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
        generator.initialize(bits);
        var pair = generator.generateKeyPair();
        String body = Base64.getEncoder().encodeToString(pair.getPrivate().getEncoded());
        String file = "-----BEGIN PRIVATE KEY-----\n" + body + "\n-----END PRIVATE KEY-----\n";
        return PrivateKeys.read(file, pair.getPublic()).isPresent();
    }

    @Test
    void anRsaKeyNeeds2048Bits() throws Exception {
        assertTrue(readsRsaKey(2048));
        String message =
                assertThrows(IOException.class, () -> readsRsaKey(1024)).getMessage();
        assertTrue(message.contains("at least 2048 bits"), message);
    }
}
