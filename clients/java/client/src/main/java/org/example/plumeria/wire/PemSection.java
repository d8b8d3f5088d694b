package org.example.plumeria.wire;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The part of a PEM file between a BEGIN line and its END line. spec/pem.txt lists the files that all clients must
 * accept or reject.
 *
 * @param label the words after BEGIN
 * @param line the number of the BEGIN line
 * @param body the text between the two lines, without white space
 */
record PemSection(String label, int line, String body) {
    private static final String BEGIN = "-----BEGIN ";
    private static final String END = "-----END ";
    private static final String DASHES = "-----";
    private static final Pattern SPACE = Pattern.compile("[\\p{IsWhite_Space}\\uFEFF]");
    /** The start of an ASN.1 sequence whose length field has at least two bytes. */
    private static final Pattern BINARY = Pattern.compile("0\\P{ASCII}");
    /** The first line of a certificate's body. "MII" encodes the start of an ASN.1 sequence of at least 256 bytes. */
    private static final Pattern STRAY_CERTIFICATE = Pattern.compile("(?md)^[ \\t]*MII[A-Za-z0-9+/]{61}");

    /** Splits a file into its sections, and ignores the comments between them. */
    static List<PemSection> allOf(String file) throws IOException {
        if (BINARY.matcher(file).lookingAt()) {
            throw new IOException("the file is binary (DER or PKCS #12); convert it to PEM with openssl");
        }
        // Without its zero bytes, a section in UTF-16 is ASCII, even if the rest of the file has another encoding.
        String text = file.replace("\0", "");
        // In secrets that come from JSON or a variable, a line break may appear as the two characters \n.
        text = text.replace("\\r", "").replace("\\n", "\n");

        List<PemSection> sections = new ArrayList<>();
        int from = 0;
        for (int begin = text.indexOf(BEGIN); begin >= 0; begin = text.indexOf(BEGIN, from)) {
            checkComment(text, from, begin);
            int line = lineOf(text, begin);
            String label = labelAt(text, begin + BEGIN.length(), line);
            int bodyStart = begin + (BEGIN + label + DASHES).length();
            String endLine = END + label + DASHES;
            int end = text.indexOf(endLine, bodyStart);
            // An END line after another BEGIN line belongs to that later section.
            if (end < 0 || text.indexOf(BEGIN, bodyStart, end) >= 0) {
                throw problem(line, subject(label) + " has no END line; copy the whole file");
            }
            String body = SPACE.matcher(text.substring(bodyStart, end)).replaceAll("");
            sections.add(new PemSection(label, line, body));
            from = end + endLine.length();
        }
        checkComment(text, from, text.length());
        return sections;
    }

    private static String labelAt(String text, int start, int line) throws IOException {
        int end = text.indexOf(DASHES, start);
        if (end >= 0) {
            String label = text.substring(start, end);
            // Error messages quote the label. If its dashes are missing in a single-line file, the label would include
            // the key.
            if (!label.contains("\n") && !Secrets.looksLikeSecret(label)) {
                return label;
            }
        }
        throw problem(line, "the BEGIN line does not end with '" + DASHES + "'");
    }

    /** Rejects leftover fragments of a section in text that lies outside all sections. */
    private static void checkComment(String text, int from, int to) throws IOException {
        int end = text.indexOf(END, from, to);
        if (end >= 0) {
            throw problem(lineOf(text, end), "this END line has no matching BEGIN line; copy the whole file");
        }
        Matcher stray = STRAY_CERTIFICATE.matcher(text).region(from, to);
        if (stray.find()) {
            throw problem(
                    lineOf(text, stray.start()),
                    "this certificate or key is outside any section; repair its BEGIN and END lines");
        }
    }

    private static int lineOf(String text, int offset) {
        return 1 + (int) text.chars().limit(offset).filter(c -> c == '\n').count();
    }

    private static String subject(String label) {
        return "the " + label.toLowerCase(Locale.ROOT) + " that begins on this line";
    }

    private static IOException problem(int line, String text) {
        return new IOException("line " + line + ": " + text);
    }

    IOException problem(String text) {
        return problem(line, text);
    }

    byte[] decode() throws IOException {
        try {
            return Base64.getDecoder().decode(body);
        } catch (IllegalArgumentException e) {
            throw problem(subject(label) + " is damaged: its text is not valid base64; copy the whole file again");
        }
    }
}
