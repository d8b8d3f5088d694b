package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.OptionalLong;
import java.util.TreeMap;
import org.example.plumeria.DialChoice.PreviousState;
import org.example.plumeria.wire.Answers.Member;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.junit.jupiter.api.Test;

class DialChoiceTest {
    /** A connection that was opened at time 0 has expired by now. */
    private static final long NOW = 60 * Clerk.SECOND;

    @Test
    void theSearchDialsAddressesAsInTheSharedCases() throws Exception {
        String[] cases = Files.readString(Path.of("../../../spec/search.txt")).split("\ncase ", -1);
        assertTrue(cases.length > 1);
        for (int i = 1; i < cases.length; i++) {
            List<String> rows = cases[i].strip().lines().toList();
            List<String> head = List.of(rows.get(0).split(" ", -1));
            String[] endpoints = head.stream().skip(1).map(host -> host + ":1").toArray(String[]::new);
            // The client is never used, so it dials nothing and has no other threads.
            try (FakeMember fake = new FakeMember();
                    Plumeria client = Plumeria.builder().endpoints(endpoints).build()) {
                replay(head.get(0), rows.subList(1, rows.size()), client.clerk, fake);
            }
        }
    }

    private static void replay(String name, List<String> rows, Clerk clerk, FakeMember fake) throws Exception {
        Route route = clerk.keeper.route;
        Pool pool = clerk.keeper.pool;
        route.members = new TreeMap<>();
        clerk.now = NOW;
        DialChoice choice = underLease(clerk, null);
        for (String row : rows) {
            String[] words = row.split(" ", -1);
            switch (words[0]) {
                case "member" ->
                    route.members.put(id(words[1]), new Member(endpoint(words[2]), false, words[3].equals("1")));
                case "left" -> {
                    choice = underLease(clerk, connection(fake, words));
                    choice.previousState = words[3].equals("late") ? PreviousState.LATE : PreviousState.GONE;
                }
                case "unleased" -> choice.leaseEnd = Long.MIN_VALUE;
                case "backstop" -> choice.backstop = NOW;
                case "spare" -> {
                    Spare spare = pool.add(connection(fake, words));
                    spare.openedAt = opened(words[3]);
                    spare.rejections = Integer.parseInt(words[4]);
                }
                case "running" -> pool.dials.add(new Dial(endpoint(words[1]), MemberSet.ANY));
                case "lead" -> choice.onRejection(new Lead(id(words[1]), endpoint(words[2])), null);
                case "dials" -> assertEquals(row, round(choice), name);
                default -> throw new IllegalArgumentException("the row has an unknown kind: " + row);
            }
        }
    }

    private static DialChoice underLease(Clerk clerk, Connection left) {
        DialChoice choice = new DialChoice(clerk, left);
        choice.leaseEnd = Long.MAX_VALUE;
        choice.backstop = NOW + clerk.pace.dialPostponement();
        return choice;
    }

    private static OptionalLong opened(String age) {
        return switch (age) {
            case "old" -> OptionalLong.empty();
            case "new" -> OptionalLong.of(NOW);
            case "expired" -> OptionalLong.of(0);
            default -> throw new IllegalArgumentException("a spare has no age " + age);
        };
    }

    private static String round(DialChoice choice) {
        List<String> words = new ArrayList<>(List.of("dials"));
        choice.tried.clear();
        while (!choice.hasRouteToLead() && choice.next().isPresent()) {
            Endpoint next = choice.next().orElseThrow();
            choice.tried.add(next);
            words.add(next.host());
        }
        return String.join(" ", words);
    }

    private static Connection connection(FakeMember fake, String[] words) throws Exception {
        return fake.connection(id(words[1]), endpoint(words[2]));
    }

    private static long id(String word) {
        return word.equals("-") ? 0 : Long.parseLong(word);
    }

    private static Endpoint endpoint(String word) {
        return word.equals("-") ? null : new Endpoint(word, 1);
    }
}
