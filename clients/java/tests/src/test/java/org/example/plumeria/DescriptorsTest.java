package org.example.plumeria;

import static org.example.plumeria.Support.run;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

class DescriptorsTest {
    @TempDir
    Path dir;

    /** Returns the budget of an imaginary process with a soft limit of 8 descriptors. */
    static Descriptors withOpenFiles(Path parent, int count) throws IOException {
        Path process = Files.createTempDirectory(parent, "process");
        Files.writeString(process.resolve("limits"), """
                Limit                     Soft Limit           Hard Limit           Units
                Max processes             unlimited            unlimited            processes
                Max open files            8                    4096                 files
                """);
        Path open = Files.createDirectory(process.resolve("fd"));
        for (int descriptor = 0; descriptor < count; descriptor++) {
            Files.createFile(open.resolve(String.valueOf(descriptor)));
        }
        return new Descriptors(process.toString());
    }

    @Test
    void aSpareIsOpenedOnlyBelowHalfOfTheSoftLimit() throws Exception {
        assertTrue(withOpenFiles(dir, 3).take());
        assertFalse(withOpenFiles(dir, 4).take());
    }

    @Test
    void aSpareIsClosedOnlyAboveHalfOfTheSoftLimit() throws Exception {
        assertFalse(withOpenFiles(dir, 4).giveBack());
        assertTrue(withOpenFiles(dir, 5).giveBack());
    }

    @Test
    void aSystemWithoutProcHasNoBudget() {
        Descriptors descriptors = new Descriptors(dir.resolve("missing").toString());
        assertTrue(descriptors.take());
        assertFalse(descriptors.giveBack());
    }

    /** Prints what the budget allows when no descriptors are left, and again once they are all free. */
    static final class Exhaust {
        public static void main(String[] args) throws IOException {
            Descriptors whileFull = Descriptors.OF_PROCESS;
            // Loading a class from a directory needs a descriptor, and a real client would already have loaded this
            // one.
            Clerk.mono();
            List<FileInputStream> files = openAll();
            System.out.println("take " + whileFull.take() + ", give back " + whileFull.giveBack());

            for (FileInputStream file : files) {
                file.close();
            }
            Descriptors afterwards = new Descriptors("/proc/self");
            System.out.println("take " + afterwards.take() + ", give back " + afterwards.giveBack());
        }

        private static List<FileInputStream> openAll() {
            List<FileInputStream> files = new ArrayList<>();
            try {
                while (true) {
                    files.add(new FileInputStream("/dev/null"));
                }
            } catch (IOException full) {
                return files;
            }
        }
    }

    @Test
    @EnabledOnOs(OS.LINUX)
    void aProcessWithoutAFreeDescriptorGivesItsSparesBack() throws Exception {
        String output = run(
                "sh",
                "-c",
                "ulimit -n 1024 && exec \"$@\"",
                "sh",
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "--class-path=" + System.getProperty("java.class.path"),
                Exhaust.class.getName());
        assertEquals(
                List.of("take false, give back true", "take true, give back false"),
                output.lines().filter(line -> line.startsWith("take")).toList());
    }
}
