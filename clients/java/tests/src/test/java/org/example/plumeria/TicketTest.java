package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.HexFormat;
import java.util.List;
import java.util.Random;
import java.util.UUID;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;

class TicketTest {
    @Test
    void aTicketMatchesTheProtocolTextAndHasAValidName() {
        UUID cluster = new UUID(0x0f0e0d0c0b0a0908L, 0x0706050403020100L);
        byte[] secret = HexFormat.of().parseHex("f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff");
        assertEquals(
                "plt1_AAECAwQFBgcICQoLDA0OD_Dx8vP09fb3-Pn6-_z9_v9vcmRlcnMvNDJ2GYgi",
                new Ticket(cluster, secret, "orders/42").text());
        for (String name : List.of("", "a\n", "a".repeat(256), "a".repeat(100_000))) {
            String text = new Ticket(cluster, secret, name).text();
            assertThrows(IllegalArgumentException.class, () -> Ticket.parse(text));
        }
    }

    @Test
    void aTicketToleratesSurroundingSpacesButNoOtherChange() {
        Random random = new Random(13);
        List<String> letters = List.of("a", "/", " ", "ö", "€", "🔒");
        for (int round = 0; round < Support.shortOrLong(1000, 20_000); round++) {
            UUID cluster = new UUID(random.nextLong(), random.nextLong());
            byte[] secret = new byte[Ticket.SECRET_BYTES];
            random.nextBytes(secret);
            String name = random.ints(1 + random.nextInt(63), 0, letters.size())
                    .mapToObj(letters::get)
                    .collect(Collectors.joining());
            String text = new Ticket(cluster, secret, name).text();
            Ticket parsed =
                    Ticket.parse(" \t".substring(random.nextInt(3)) + text + " \r\n".substring(random.nextInt(4)));
            assertEquals(List.of(cluster, name), List.of(parsed.cluster, parsed.name));
            assertArrayEquals(secret, parsed.secret);

            int at = 1 + random.nextInt(text.length() - 1);
            char other = (char) random.nextInt(300);
            String head = text.substring(0, at);
            String tail = text.substring(at + 1);
            String inserted = head + other + text.substring(at);
            String otherEnd = text.substring(0, text.length() - 1) + other;
            for (String changed :
                    List.of(head, tail, head + tail, head + other + tail, inserted, otherEnd, text + "=")) {
                if (!changed.equals(text)) {
                    assertThrows(IllegalArgumentException.class, () -> Ticket.parse(changed), changed);
                }
            }
        }
    }
}
