package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** Reads the body of one frame. Memory use is proportional to the body's actual size, whatever lengths it claims. */
public final class Decoder {
    /** Reads one value. */
    @FunctionalInterface
    interface Reader<T> {
        T read(Decoder from) throws ProtocolException;
    }

    /** Maximum encoded size of a 128-bit number, in bytes. */
    private static final int WIDE_BYTES_MAX = 19;

    private final ByteBuffer body;

    public Decoder(byte[] body) {
        this.body = ByteBuffer.wrap(body);
    }

    /** Reads an unsigned 64-bit number. Every response starts with one, which is the id of its call. */
    public long number() throws ProtocolException {
        long value = 0;
        for (int shift = 0; shift < Long.SIZE; shift += 7) {
            int next = nextByte();
            require(shift < 63 || next <= 1, "a number is too large");
            value |= (next & 0x7fL) << shift;
            if (next < 0x80) {
                break;
            }
        }
        return value;
    }

    void skipUint128() throws ProtocolException {
        for (int bytes = 1; nextByte() >= 0x80; bytes++) {
            require(bytes < WIDE_BYTES_MAX, "a number is too large");
        }
    }

    /** Reads an enum variant. */
    int variant(int variants) throws ProtocolException {
        long value = number();
        require(value >= 0 && value < variants, "a variant is unknown");
        return (int) value;
    }

    boolean flag() throws ProtocolException {
        return variant(2) == 1;
    }

    String text() throws ProtocolException {
        int length = count();
        ByteBuffer bytes = body.slice(body.position(), length);
        body.position(body.position() + length);
        try {
            return UTF_8.newDecoder().decode(bytes).toString();
        } catch (CharacterCodingException e) {
            throw malformed("a string is not UTF-8");
        }
    }

    <T> @Nullable T optional(Reader<T> reader) throws ProtocolException {
        return flag() ? reader.read(this) : null;
    }

    <T> List<T> list(Reader<T> reader) throws ProtocolException {
        List<T> items = new ArrayList<>();
        for (int left = count(); left > 0; left--) {
            items.add(reader.read(this));
        }
        return items;
    }

    void end() throws ProtocolException {
        require(!body.hasRemaining(), "bytes are left over");
    }

    /** Reads an item count, where each item takes at least one byte. */
    private int count() throws ProtocolException {
        long count = number();
        require(count >= 0 && count <= body.remaining(), "a length exceeds the frame");
        return (int) count;
    }

    private int nextByte() throws ProtocolException {
        require(body.hasRemaining(), "the message ends early");
        return body.get() & 0xff;
    }

    static void require(boolean holds, String problem) throws ProtocolException {
        if (!holds) {
            throw malformed(problem);
        }
    }

    /** Returns the error for a response that violates the protocol. */
    public static ProtocolException malformed(String problem) {
        return new ProtocolException("the server sent a malformed message (" + problem + "); "
                + "check that the address belongs to a Plumeria member, and report a bug if it does");
    }
}
