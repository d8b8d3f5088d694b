package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import org.example.plumeria.wire.Answers.Member;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.junit.jupiter.api.Test;

class DialChoiceTest {
    @Test
    void theSearchDialsTheAddressesOfTheSharedCases() throws Exception {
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
        DialChoice choice = new DialChoice(clerk, null);
        for (String row : rows) {
            String[] words = row.split(" ", -1);
            switch (words[0]) {
                case "member" ->
                    route.members.put(id(words[1]), new Member(endpoint(words[2]), false, words[3].equals("1")));
                case "left" -> {
                    choice = new DialChoice(clerk, connection(fake, words));
                    choice.isLeftLive = words[3].equals("late");
                }
                case "spare" -> setState(pool.add(connection(fake, words)), words[3], clerk.now);
                case "running" -> pool.dials.add(new Dial(endpoint(words[1]), MemberSet.ANY));
                case "lead" -> choice.onRejection(new Lead(id(words[1]), endpoint(words[2])), null);
                case "dials" -> assertEquals(row, round(choice), name);
                case "greets" -> assertEquals(words[1].equals("1"), choice.greetingsResume() <= clerk.now, name);
                default -> throw new IllegalArgumentException("the row has an unknown kind: " + row);
            }
        }
    }

    private static void setState(Spare spare, String state, long now) {
        spare.isDialled = !state.equals("kept");
        switch (state) {
            case "waiting", "kept" -> spare.asked = now;
            case "expired" -> spare.asked = Long.MIN_VALUE;
            case "rejected" -> spare.rejections = 1;
            case "exhausted" -> spare.rejections = DialChoice.REJECTIONS_MAX;
            default -> throw new IllegalArgumentException("a spare has no state " + state);
        }
    }

    private static String round(DialChoice choice) {
        List<String> words = new ArrayList<>(List.of("dials"));
        choice.tried.clear();
        while (!choice.hasWayToLead() && choice.next().isPresent()) {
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
