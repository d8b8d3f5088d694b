package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.math.BigInteger;
import java.nio.ByteBuffer;

/** Writes one frame in the postcard format. */
public final class Encoder {
    private final ByteArrayOutputStream bytes = new ByteArrayOutputStream(96);

    Encoder() {
        zeros(Integer.BYTES);
    }

    /** Writes an unsigned number. */
    Encoder number(long value) {
        for (; (value & ~0x7fL) != 0; value >>>= 7) {
            bytes.write((int) (value | 0x80));
        }
        bytes.write((int) value);
        return this;
    }

    Encoder number(BigInteger value) {
        for (; value.bitLength() > 7; value = value.shiftRight(7)) {
            bytes.write(value.intValue() | 0x80);
        }
        return number(value.longValue());
    }

    Encoder flag(boolean value) {
        return number(value ? 1 : 0);
    }

    Encoder text(String value) {
        byte[] utf8 = value.getBytes(UTF_8);
        number(utf8.length).bytes.writeBytes(utf8);
        return this;
    }

    Encoder raw(byte[] value) {
        bytes.writeBytes(value);
        return this;
    }

    Encoder zeros(int count) {
        bytes.writeBytes(new byte[count]);
        return this;
    }

    /** Returns the body, prefixed with its length. */
    byte[] frame() {
        return ByteBuffer.wrap(bytes.toByteArray())
                .putInt(bytes.size() - Integer.BYTES)
                .array();
    }
}
